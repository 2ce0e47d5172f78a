"""A run's examples go into a workbook, and the corrected workbook gives the examples of the next run."""

import zipfile
from dataclasses import replace
from pathlib import Path

import pytest
from openpyxl import Workbook, load_workbook
from scripted_writer import scripted

from actors.settle import pinned_config
from raft_ray.config import settings
from raft_ray.config.scope import Scope
from raft_ray.data import read_table
from raft_ray.data.run_tables import RunTables
from raft_ray.data.stored_rows import Reading, write_table
from raft_ray.errors import ConfigError, DataError
from raft_ray.review.corrected_texts import corrected_source, with_corrected_rewrites
from raft_ray.review.corrections import Corrections, read_corrections
from raft_ray.review.example_workbook import export_examples
from raft_ray.storage.json_files import write_lines
from raft_ray.synthesis.interface import store_texts
from raft_ray.synthesis.neighbours import NEIGHBOURS
from raft_ray.synthesis.pool import POOL
from raft_ray.synthesis.rewording import REWORDINGS

pytestmark = pytest.mark.usefixtures("workspace")

RUN, BOOK = Path("run"), Path("examples.xlsx")
REFUSAL, SYSTEM = "Ask a person.", "Be brief."
KEYS = ["distill.rewordings=6", "distill.pool={rows: 4, count: 6}", f"distill.refusal={REFUSAL}"]
FAQ = {
    "How much does the Solo plan cost?": "The Solo plan costs $12 per month.",
    "How do I reset my password?": "=Click Forgot password on the sign-in page.",
    "Can I get a refund?": "Yes, we refund any payment within 14 days.",
}
WRITTEN = {
    "A help page": "hello",
    "Solo": "solo price\nsolo plan fee",
    "password": "forgot my password\nnew password please",
    "refund": "i want a refund\nrefund policy",
    "hiring": "any jobs for gardeners",
}
NEIGHBOUR = {"row": 0, "messages": [{"role": "user", "content": "007"}], "answer": "A spy", "truncated": True}


def write(text):
    return next(reply for word, reply in WRITTEN.items() if word in text.partition("\n")[0])


def store_run(synthesis):
    RUN.mkdir(exist_ok=True)
    settings.save(synthesis.config, RUN / "config.yaml")
    write_table(synthesis.rows, Reading({}, {}, [], []), RUN / "rows" / "train.parquet")


@pytest.fixture
def first(workspace):
    synthesis = scripted(FAQ, write, *KEYS, f"data.system={SYSTEM}")
    store_run(synthesis)
    for source in (REWORDINGS, POOL):
        store_texts(source, synthesis, RUN, has_begun=False)
    asked = [{"role": "system", "content": SYSTEM}, {"role": "user", "content": "are you hiring gardeners"}]
    synthesis.written["pool"].append({"row": None, "messages": asked, "answer": REFUSAL})
    write_lines(RUN / POOL.file, synthesis.written["pool"])
    write_lines(RUN / NEIGHBOURS.file, [NEIGHBOUR])
    export_examples(RUN, BOOK)
    return synthesis


@pytest.fixture
def book(first):
    return load_workbook(BOOK)


def config_of(*keys):
    return settings.load("raft", ["model.path=random:tiny", f"data.train={BOOK}", "distill.target=gold", *KEYS, *keys])


def trained_on(book):
    book.save(BOOK)
    config = config_of()
    rows = read_table(str(BOOK), config.data, split="train")
    synthesis, corrections = replace(scripted(FAQ, write), config=config, rows=rows), read_corrections(config)
    for source in (REWORDINGS, NEIGHBOURS, POOL):
        store_texts(corrected_source(source, corrections), synthesis, Path("second"), has_begun=False)
    return synthesis


def pool_of(synthesis):
    return {line["messages"][-1]["content"]: line["answer"] for line in synthesis.written["pool"]}


def wordings_of(synthesis):
    return {line["question"]: set(line["questions"]) for line in synthesis.written["rewordings"]}


def line_of(book, message):
    return next(cells for cells in book["messages"].iter_rows() if cells[0].value == message)


def test_an_unchanged_workbook_trains_the_same(first, book, capsys):
    second = trained_on(book)

    assert [(row.messages, row.answer) for row in second.rows] == [(row.messages, row.answer) for row in first.rows]
    assert (pool_of(second), wordings_of(second)) == (pool_of(first), wordings_of(first))
    assert pool_of(second)["are you hiring gardeners"] == REFUSAL
    assert second.written["neighbours"] == [NEIGHBOUR]
    assert "is read" not in capsys.readouterr().err


def test_every_message_follows_a_corrected_answer_even_if_the_table_is_sorted(book):
    table = book["table"]
    table.append([1, "How much does the Solo plan cost?", "It costs $15 per month.", SYSTEM])
    table.delete_rows(2)
    second = trained_on(book)

    assert wordings_of(second)["How much does the Solo plan cost?"] == {"solo price", "solo plan fee"}
    assert pool_of(second)["solo price"] == "It costs $15 per month."
    assert "$12" not in str(second.written)


def test_a_message_is_deleted_moved_declined_or_added_in_both_streams(book):
    book["messages"].delete_rows(line_of(book, "solo price")[0].row)
    line_of(book, "refund policy")[1].value = 2
    line_of(book, "solo plan fee")[1].value = " Decline"
    book["messages"].append(["money back", 3])
    second = trained_on(book)
    pool, wordings = pool_of(second), wordings_of(second)

    assert "solo price" not in pool
    assert "How much does the Solo plan cost?" not in wordings
    assert (pool["refund policy"], pool["solo plan fee"]) == (FAQ["How do I reset my password?"], REFUSAL)
    assert wordings["Can I get a refund?"] == {"i want a refund", "money back"}
    assert pool["money back"] == "We refund any payment within 14 days."


def test_a_deleted_row_takes_its_messages_with_it(book):
    book["table"].delete_rows(2)

    assert "$12" not in str(trained_on(book).written)


def test_a_new_row_gets_messages_and_is_no_longer_declined(book):
    book["table"].append([None, "Are you hiring gardeners?", "We have two jobs for gardeners.", SYSTEM])
    pool = pool_of(trained_on(book))

    assert pool["any jobs for gardeners"] == "We have two jobs for gardeners."
    assert "are you hiring gardeners" not in pool


def test_a_rewrite_holds_only_for_the_answer_that_it_was_written_for():
    rows = scripted({"Capital of Peru?": "Lima", "Capital of Chile?": "Santiago"}, write).rows
    rewrites = {"1": ("Lima", "It is Lima."), "2": ("Valparaiso", "It is Valparaiso.")}
    corrected = with_corrected_rewrites(rows, Corrections(ids={1: "1", 2: "2"}, rewrites=rewrites))

    assert [row.fused for row in corrected] == ["It is Lima.", None]


def test_chats_and_other_right_answers_come_back_as_they_were():
    chat = [{"role": role, "content": text} for role, text in (("user", "Hi"), ("assistant", "Hi."), ("user", "So?"))]
    records = [{"prompt": chat, "answer": "So."}, {"prompt": "Who?", "answer": "Ada", "answers": ["Lovelace"]}]
    synthesis = scripted(FAQ, write)
    write_lines(Path("chats.jsonl"), records)
    rows = read_table("chats.jsonl", synthesis.config.data, split="train")
    store_run(replace(synthesis, rows=rows))
    export_examples(RUN, BOOK)
    again = read_table(str(BOOK), synthesis.config.data, split="train")

    assert [(row.messages, row.answers) for row in again] == [(row.messages, row.answers) for row in rows]


@pytest.mark.parametrize(
    ("sheet", "cell", "value", "said"),
    [
        ("table", "A3", 1, "#table: row 3: an earlier row has the id 1 too; empty it in a new row"),
        ("messages", "B2", None, "#messages: row 2: has no id; write that of a row of the table, or decline"),
        ("messages", "A1", "text", "#messages: has no column message; put it back"),
        ("neighbours", "C2", "{", "#neighbours: row 2: its details were changed; empty that cell"),
    ],
)
def test_a_mistake_is_named_with_its_place_and_fix(book, sheet, cell, value, said):
    book[sheet][cell] = value

    with pytest.raises(DataError, match=said):
        trained_on(book)


@pytest.mark.usefixtures("first")
def test_the_corrections_are_never_dropped_in_silence():
    with pytest.raises(ConfigError, match="name it alone"):
        read_corrections(config_of(f"data.train=[{BOOK}, rows.jsonl]"))
    assert read_corrections(config_of(f"data.train={BOOK}#table")) == Corrections()


@pytest.mark.usefixtures("first")
def test_a_training_that_has_begun_keeps_its_corrections():
    corrections = read_corrections(config_of())
    corrections.store(RUN)
    write_lines(RUN / "metrics.jsonl", [{"step": 1}])
    BOOK.write_bytes(b"")

    assert read_corrections(config_of(f"run.dir={RUN}", "run.resume=true")) == corrections


def test_a_users_own_workbook_is_not_taken_for_examples():
    book = Workbook()
    book.active.title = "Table"
    book.create_sheet("Messages")
    book.save(BOOK)

    assert read_corrections(config_of()) == Corrections()


def test_a_text_that_a_cell_would_cut_is_refused():
    store_run(scripted({"Why?": "Because. " * 4000}, write))

    with pytest.raises(ConfigError, match="32,767"):
        export_examples(RUN, BOOK)
    assert not BOOK.exists()


def test_a_changed_question_gets_new_messages_and_loses_the_old_ones(book):
    book["table"]["B2"] = "Are you hiring gardeners?"
    second = trained_on(book)

    assert wordings_of(second)["Are you hiring gardeners?"] == {"any jobs for gardeners"}
    assert "solo" not in str(second.written)
    assert wordings_of(second)["Can I get a refund?"] == {"i want a refund", "refund policy"}


@pytest.fixture
def corrected_run():
    """Stores a run that has trained on a corrected rewrite, and exports it."""
    synthesis = scripted({"Which kiln is gas?": "Bay 2", "Which kiln is new?": "Bay 3"}, write)
    store_run(replace(synthesis, config=config_of("distill.target=fused")))
    Corrections(ids={1: "1", 2: "2"}, rewrites={"1": ("Bay 2", "The gas kiln is in bay 2.")}).store(RUN)
    export_examples(RUN, BOOK)
    return load_workbook(BOOK)


def trained_rewrites(book):
    book.save(BOOK)
    rows = read_table(str(BOOK), config_of().data, split="train")
    return [row.fused for row in with_corrected_rewrites(rows, read_corrections(config_of()))]


def test_a_second_export_has_the_corrected_rewrites(corrected_run):
    assert trained_rewrites(corrected_run) == ["The gas kiln is in bay 2.", None]


def test_a_changed_question_loses_its_rewrite(corrected_run):
    corrected_run["table"]["B2"] = "Which kiln is electric?"

    assert trained_rewrites(corrected_run) == [None, None]


@pytest.mark.usefixtures("first")
@pytest.mark.parametrize(("keys", "refusal"), [([], REFUSAL), (["distill.refusal=No idea."], "No idea.")])
def test_auto_keeps_the_model_and_the_refusal_of_the_workbooks_run(keys, refusal):
    config = pinned_config(settings.load("auto", [f"data.train={BOOK}", *keys]), Scope.ALL, None, RunTables())

    assert (config.model.path, config.distill.refusal) == ("random:tiny", refusal)
    assert not {"model.path", "distill.refusal"} & set(config.run.auto)


def test_every_character_comes_back_from_a_workbook():
    texts = ["The text _x000D_ is _x005F_x0041_.", "Print \x1b[31m first.", "A \ufffe, \uffff and _x0041\x07 here"]
    store_run(scripted({f"What of {text}?": text for text in texts}, write))
    export_examples(RUN, BOOK)

    assert [row.answer for row in read_table(str(BOOK), config_of().data, split="train")] == texts


def test_the_escapes_of_shared_texts_are_read_as_excel_means_them():
    book = Workbook()
    for cells in (["question", "answer"], ["Why?", "TEXT"]):
        book.active.append(cells)
    book.save("plain.xlsx")
    with zipfile.ZipFile("plain.xlsx") as plain, zipfile.ZipFile(BOOK, "w") as saved:
        for name in plain.namelist():
            saved.writestr(name, plain.read(name).replace(b"TEXT", b"See_x000D_\n_x005F_x000D_ and _x001B_."))

    assert [row.answer for row in read_table(str(BOOK), config_of().data, split="train")] == ["See\n_x000D_ and \x1b."]


@pytest.mark.usefixtures("first")
def test_a_stored_reply_comes_back_with_any_character_that_the_model_wrote():
    write_lines(RUN / NEIGHBOURS.file, [line := NEIGHBOUR | {"answer": "A \x00 spy"}])
    BOOK.unlink()
    export_examples(RUN, BOOK)

    assert read_corrections(config_of()).held["neighbours"] == [line]
