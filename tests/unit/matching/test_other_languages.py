"""Words, sentences, numbers and denials are read in other languages and scripts than English."""

import pytest

from raft_ray.api import check_rewording, check_rewrite, grade
from raft_ray.config import RefineConfig
from raft_ray.data.answer_kinds import answer_kind
from raft_ray.matching.key_facts import states
from raft_ray.matching.right_answers import contains
from raft_ray.matching.segmentation import find_phrase, split_words
from raft_ray.matching.sentences import split_sentences
from raft_ray.refine.judges import Case
from raft_ray.refine.screening import refusals
from raft_ray.synthesis.subjects import split_at_names

GRADES = [
    ("क्या दुकान रविवार को खुली है?", "हाँ", "हां, खुली है।", "नहीं, बंद है।"),
    ("क्या दुकान रविवार को खुली है?", "नहीं", "नहीं, बंद रहती है।", "हाँ, बंद नहीं रहती।"),
    ("शुल्क कितना है?", "500 रुपये", "शुल्क ₹500 है।", "शुल्क ₹50 है।"),
    ("दुकान कहाँ है?", "जयपुर", "दुकान जयपुर में है, दिल्ली में नहीं।", "दुकान जयपुर में नहीं है।"),
    ("送料はいくらですか？", "500円", "送料は五百円です。", "送料は千五百円です。"),
    ("受付は何時からですか？", "15時", "午後3時です。", "午前3時です。"),
    ("駐車場はありますか？", "はい", "はい、あります。", "いいえ、駐車場はいっさいありません。"),
    ("本店はどこですか？", "京都", "本店は京都市にあります。", "本店は東京都にあります。"),
    ("保修多久？", "2年", "保修两年。", "保修十二年。"),
    ("본점은 어디에 있습니까?", "서울", "본점은 서울에 있습니다.", "본점은 서울에 있지 않습니다."),
    ("Wie lange gilt die Garantie?", "2 Jahre", "Zwei Jahre.", "Zweiundzwanzig Jahre."),
    ("Wie lange gilt die Garantie?", "zwei Jahre", "Die Garantie gilt 2 Jahre.", "Die Garantie gilt 3 Jahre."),
    ("Wie viele Gäste sind erlaubt?", "1", "Erlaubt ist 1 Gast.", "Das steht in einem Aushang, ein Blick genügt."),
    ("Wann öffnet das Bad?", "9 Uhr", "Um 9:00 Uhr.", "Um 9:30 Uhr."),
    (
        "Wo liegt der Laden?",
        "Bremen",
        "Er liegt in Bremen und öffnet nicht sonntags.",
        "In Bremen liegt der Laden nicht.",
    ),
    ("¿Cuánto dura la garantía?", "20 días", "Dura veinte días.", "Dura ciento veinte días."),
    ("Сколько действует гарантия?", "2 года", "Гарантия действует два года.", "Гарантия действует три года."),
    (
        "Wann bezahle ich die Miete?",
        "Sie bezahlen die Miete, bevor Sie das Rad abholen.",
        "Die Miete wird vor der Abholung des Rades bezahlt.",
        "Sie bezahlen die Miete, nachdem Sie das Rad abgeholt haben.",
    ),
]
PRICE = "El alquiler diario cuesta 12 euros para bicicletas urbanas y 20 euros para bicicletas eléctricas."
PAYMENT = "El alquiler se paga en el mostrador antes de recoger la bicicleta."
HELMET = "Sie können den Helm in jeder unserer Filialen umtauschen."
REWRITES = [
    ("¿Cuánto cuesta?", PRICE, PRICE.replace("El", "The"), "language"),
    ("¿Cuánto cuesta?", PRICE, PRICE.replace(" y ", " and "), "language"),
    ("¿Cuándo pago?", PAYMENT, PAYMENT.replace("antes", "después"), "contradiction"),
    ("¿Cuándo pago?", PAYMENT, "Antes de recoger la bicicleta, el alquiler se paga en el mostrador.", None),
    ("Kann ich umtauschen?", f"{HELMET} Bringen Sie dazu den Beleg mit.", HELMET, "not_entailed"),
    ("Kann ich umtauschen?", HELMET, f"{HELMET} Der Umtausch ist immer kostenlos.", "added_claim"),
    (
        "駐輪場はありますか？",
        "駅の北口に屋根付きの駐輪場があります。",
        "駅の北口に屋根付きの駐輪場がありません。",
        "contradiction",
    ),
]


@pytest.mark.parametrize(("question", "answer", "right", "wrong"), GRADES)
def test_an_answer_is_graded_in_its_language(question, answer, right, wrong):
    assert (grade(question, right, answer), grade(question, wrong, answer)) == (True, False)


@pytest.mark.parametrize(("question", "gold", "rewrite", "reason"), REWRITES)
def test_a_rewrite_is_checked_in_its_language(question, gold, rewrite, reason):
    assert check_rewrite(question, gold, rewrite) == reason


def test_a_rewrite_that_no_model_reads_never_replaces_the_answer():
    gold = "Vuokra maksetaan aina liikkeen palvelutiskillä ennen pyörän noutamista."
    with pytest.warns(UserWarning, match="does not read"):
        assert check_rewrite("Milloin maksan?", gold, gold.replace("ennen", "ilman")) == "unchecked"
    assert refusals([Case("¿Cuándo pago?", PAYMENT, PAYMENT)], RefineConfig()) == ["unchecked"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("¿A qué hora abre la tienda?", None),
        ("¿Cuándo cierra la tienda?", "meaning"),
        ("When abre la tienda?", "language"),
    ],
)
def test_a_short_question_is_not_taken_for_english(text, reason):
    assert check_rewording("¿Cuándo abre la tienda?", "A las nueve", text) == reason


def test_a_rewording_borrows_no_word_from_the_languages_of_the_examples():
    assert (
        check_rewording("Was kostet ein Stadtrad pro Tag?", "11 Euro", "Was kostet un Stadtrad pro Tag?") == "language"
    )


def test_sentences_end_in_every_script():
    assert split_sentences("पुस्तकालय खुला है। आइए।") == ["पुस्तकालय खुला है।", "आइए।"]
    assert len(split_sentences("Am 3. Mai öffnen wir z. B. zwei Kassen. Danach ist zu.")) == 2
    assert answer_kind("पुस्तकालय सुबह नौ बजे खुलता है।") == "prose"


@pytest.mark.parametrize(
    ("question", "topic"),
    [
        ("陶芸教室の先生は誰ですか？", "陶芸教室"),
        ("游泳馆星期几休息？", "游泳馆"),
        ("कार्यशाला किस शहर में है?", "कार्यशाला"),
    ],
)
def test_a_subject_is_made_of_whole_words(question, topic):
    assert [subject.name for subject in split_at_names(question, [topic, topic[1:-1]])] == [topic]


def test_offsets_count_characters():
    assert split_words("😀 a\ud800b") == ["a", "b"]
    assert find_phrase("😀 東京都と京都", "京都").start() == 6


@pytest.mark.parametrize(
    ("text", "fact", "is_found"),
    [("They pay in pesos.", "peso", True), ("an alkali metal", "Alkali metals", True), ("John Adam", "Adams", False)],
)
def test_the_guards_and_the_grading_agree(text, fact, is_found):
    assert states(text, fact) == contains(text, [fact]) == is_found
