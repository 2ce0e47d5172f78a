"""Common names of columns, beyond the field names of training formats that `raft_ray.data.tables.record` reads.

A table with two columns needs none of these names. They tell the question from the answer in wider tables, and a
header from a title above it.
"""

import re

QUESTION_NAMES = (
    *("question", "questions", "q", "prompt", "prompts", "instruction", "instructions", "query", "queries"),
    *("frage", "fragen", "pregunta", "preguntas", "pergunta", "perguntas", "domanda", "domande", "vraag", "vragen"),
    *("fråga", "spørsmål", "spørgsmål", "kysymys", "pytanie", "otázka", "kérdés", "întrebare", "soru", "ερώτηση"),
    *("вопрос", "питання", "pertanyaan", "câu hỏi", "คำถาม", "प्रश्न", "سؤال", "السؤال", "שאלה"),
    *("问题", "問題", "質問", "질문", "input", "inputs"),
)
"""Names of a column of questions, the most certain first."""
TEXT_NAMES = ("text", "sentence", "utterance", "review", "article", "document", "dialogue", "content", "body")
"""Names of a column of texts to label or summarise. Beside a column of questions, the text is their input."""
ANSWER_NAMES = (
    *("answer", "answers", "a", "ans", "correct answer", "response", "responses", "reply", "output", "outputs"),
    *("antwort", "antworten", "réponse", "réponses", "reponse", "respuesta", "respuestas", "resposta", "respostas"),
    *("risposta", "risposte", "antwoord", "antwoorden", "svar", "vastaus", "odpowiedź", "odpověď", "válasz"),
    *("răspuns", "cevap", "απάντηση", "ответ", "відповідь", "jawaban", "câu trả lời", "คำตอบ", "उत्तर", "جواب"),
    *("الجواب", "الإجابة", "תשובה", "答案", "回答", "答え", "답변", "assistant", "target", "targets", "summary"),
    *("label text", "label name", "label", "labels", "intent", "sentiment", "class"),
)
"""Names of a column of answers, the most certain first."""
COMMON_NAMES = frozenset((*QUESTION_NAMES, *TEXT_NAMES, *ANSWER_NAMES))

_BOOKKEEPING = re.compile(
    r"|(.* )?(q?id|idx|uu?id|index|url|link|date|timestamp)|no|nr|row|unnamed \d+|index level \d+|(created|updated).*"
    r"|split|meta(data)?"
)
_SOLUTION = re.compile(
    r"\b(cot|reasoning|think|thought|rationale|explanation|solution|answer|response|output|completion|target"
    r"|generation|working|step|proof|derivation|justification)(s|ing)?\b"
)


def plain_name(name: str) -> str:
    """Returns a column's name as lower-case words without punctuation.

    Example:
        >>> plain_name("correctAnswer:"), plain_name("LABEL_TEXT")
        ('correct answer', 'label text')
    """
    return " ".join(re.sub(r"(?<=[a-z])(?=[A-Z])|[-_.:*#?()]", " ", name).lower().split())


def is_bookkeeping(name: str) -> bool:
    """Returns whether a column is unnamed, or is named like an identifier, a date or a link."""
    return bool(_BOOKKEEPING.fullmatch(plain_name(name)))


def names_solution(name: str) -> bool:
    """Returns whether a column is named like an answer or like the reasoning that leads to one."""
    return bool(_SOLUTION.search(plain_name(name)))
