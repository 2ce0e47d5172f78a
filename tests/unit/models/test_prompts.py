"""What student and teacher read, and that the response joins both to the token."""

import io
import pickle
import sys
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rich.console import Console

from raft_ray.cli.show_prompts import print_row
from raft_ray.config import ModelConfig, OnLongReference
from raft_ray.errors import DataError
from raft_ray.models import TINY, load_chat, resolve
from raft_ray.models.prompts import EncodedRow, EncodedRows, PromptEncoder

TEMPLATE = "Background reference knowledge: {answer}\nAnswer the question based on the reference knowledge: {prompt}"
TEXT = st.lists(
    st.text(max_size=20) | st.sampled_from(["<|im_end|>", "<|im_start|>", "<|im_"]), min_size=1, max_size=5
).map("".join)
QUESTION = [{"role": "user", "content": "Who found radium?"}]


@pytest.fixture(scope="module")
def encoder() -> PromptEncoder:
    return PromptEncoder(load_chat(resolve(TINY), ModelConfig()), 400, 16, TEMPLATE)


def test_the_teacher_reads_reference_and_question_in_one_user_turn(encoder: PromptEncoder) -> None:
    text = encoder.chat.tokenizer.decode(encoder.teacher_prompt(QUESTION, "Marie Curie."))
    assert text == (
        "<|im_start|>user\nBackground reference knowledge: Marie Curie.\n"
        "Answer the question based on the reference knowledge: Who found radium?<|im_end|>\n<|im_start|>assistant\n"
    )


def test_earlier_turns_stay_before_the_teachers_question(encoder: PromptEncoder) -> None:
    chat = [
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "Hi"},
        {"role": "assistant", "content": "Hello."},
        *QUESTION,
    ]
    text = encoder.chat.tokenizer.decode(encoder.teacher_prompt(chat, "Marie Curie."))
    assert text.startswith("<|im_start|>system\nBe brief.<|im_end|>\n<|im_start|>user\nHi<|im_end|>")
    assert "reference" not in text[: text.index("Hello.")]


def test_without_a_template_the_teacher_reads_what_the_student_reads(encoder: PromptEncoder) -> None:
    plain = replace(encoder, teacher_template=None)
    assert plain.teacher_prompt(QUESTION, "Marie Curie.") == plain.chat.prompt(QUESTION)


@settings(max_examples=50, deadline=None)
@given(TEXT, TEXT)
def test_the_join_is_exact_for_any_text(encoder: PromptEncoder, question: str, answer: str) -> None:
    messages = [{"role": "user", "content": question}]
    row = replace(encoder, context=sys.maxsize).row(0, messages, answer)
    joined = encoder.chat.tokenizer.decode(row.prompt + row.answer)
    rendered = encoder.chat.tokenizer.apply_chat_template(
        [*messages, {"role": "assistant", "content": answer}], tokenize=False
    )
    end = rendered.rindex("<|im_end|>") + len("<|im_end|>")
    assert joined == rendered[:end]
    assert row.answer.index(encoder.chat.end_id) == len(row.answer) - 1


def test_braces_and_field_names_in_a_users_text_are_no_template(encoder: PromptEncoder) -> None:
    messages = [{"role": "user", "content": "What is {answer} in {this}?"}]
    text = encoder.chat.tokenizer.decode(encoder.teacher_prompt(messages, "{prompt}"))
    assert "Background reference knowledge: {prompt}\n" in text
    assert "What is {answer} in {this}?" in text


def test_a_teacher_prompt_that_does_not_fit_is_refused_with_its_length(encoder: PromptEncoder) -> None:
    with pytest.raises(DataError, match=r"^the teacher's prompt has \d+ tokens .* context of 400"):
        encoder.teacher_prompt(QUESTION, "very long " * 300)
    with pytest.raises(DataError, match=r"and leaves no room for rollout\.max_new_tokens=16 in a context of 400"):
        encoder.teacher_prompt(QUESTION, "very long " * 300)


def test_a_long_reference_is_shortened_from_its_own_end_and_the_question_stays(encoder: PromptEncoder) -> None:
    shortening = replace(encoder, on_long_reference=OnLongReference.shorten)
    ids = shortening.teacher_prompt(QUESTION, "The beginning. " + "very long " * 300)
    text = encoder.chat.tokenizer.decode(ids)
    assert len(ids) <= 400 - 16
    assert "knowledge: The beginning. very long" in text
    assert text.endswith("Who found radium?<|im_end|>\n<|im_start|>assistant\n")


def test_a_question_too_long_for_any_reference_is_refused_even_when_shortening(encoder: PromptEncoder) -> None:
    encoder = replace(encoder, context=100, on_long_reference=OnLongReference.shorten)
    with pytest.raises(DataError, match="without any reference"):
        encoder.teacher_prompt([{"role": "user", "content": "why " * 100}], "because")


def test_a_row_whose_answer_does_not_fit_the_context_is_refused(encoder: PromptEncoder) -> None:
    with pytest.raises(DataError, match="do not fit a context of 400"):
        encoder.row(0, QUESTION, "long " * 400)


def test_show_row_prints_both_readers_and_marks_the_join(encoder: PromptEncoder) -> None:
    console = Console(file=io.StringIO(), width=200)
    row = encoder.row(0, QUESTION, "Marie Curie.")
    print_row(encoder.chat, row, console)
    text = console.file.getvalue()  # type: ignore[attr-defined]
    assert "student reads" in text
    assert "teacher reads" in text
    assert "Background reference knowledge: Marie Curie." in text
    assert text.count("prompt ends") == text.count("response begins") == 2
    assert f"{row.prompt[-1]}:{encoder.chat.tokenizer.decode(row.prompt[-1:])!r}" in text
    assert f"{row.answer[0]}:{encoder.chat.tokenizer.decode(row.answer[:1])!r}" in text


def test_a_process_that_is_given_the_encoded_rows_holds_none_of_their_tokens() -> None:
    """Every actor of a run is given all rows."""
    rows = [EncodedRow(7 + i, [400 + i] * 100, [5] * i, [6] * 250, (1,) * i) for i in range(40)]
    rows = [replace(row, stream="rehearsal") if row.row in (7, 9) else row for row in rows]
    buffers: list[pickle.PickleBuffer] = []
    table = EncodedRows(rows)
    data = pickle.dumps(table, protocol=5, buffer_callback=buffers.append)
    assert len(data) < 1000
    assert sum(buffer.raw().nbytes for buffer in buffers) < 1.2 * 4 * sum(350 + 2 * i for i in range(40))
    for read in (table, pickle.loads(data, buffers=buffers)):
        assert list(read.values()) == rows
        assert list(read) == list(range(7, 47))
        assert [read.nearest(tokens).row for tokens in (0, 102, 120, sys.maxsize)] == [8, 8, 27, 46]
        assert 6 not in read
        assert 47 not in read
    with pytest.raises(ValueError, match="row 48 comes after row 46"):
        table.extend([EncodedRow(48, [], [], [])])


def test_a_reference_is_not_cut_within_a_character(encoder: PromptEncoder) -> None:
    for context in range(394, 400):
        shortening = replace(encoder, context=context, on_long_reference=OnLongReference.shorten)
        text = encoder.chat.tokenizer.decode(shortening.teacher_prompt(QUESTION, "镭" * 400))
        assert "镭" in text
        assert "\ufffd" not in text
