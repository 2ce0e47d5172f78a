"""`raft-ray show-prompts`: what the models read for a row."""

from __future__ import annotations

import json
import sys
from contextlib import redirect_stdout
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console
from rich.text import Text

from raft_ray.auto import print_choices
from raft_ray.checks import check, needs_stage1
from raft_ray.cli.app import BEFORE, ConfigArgument, Overrides, command, named_config
from raft_ray.config import Config, EvalConfig, ShowReference
from raft_ray.config.scope import Scope
from raft_ray.errors import ConfigError
from raft_ray.system.printable import plain, printable

if TYPE_CHECKING:
    from raft_ray.checks.preflight import Prepared
    from raft_ray.data.run_tables import RunTables
    from raft_ray.models.chat import Chat
    from raft_ray.models.prompts import EncodedRow

_SHOWN = Scope.REFINE | Scope.TRAIN
"""The parts of a run whose prompts are shown."""
_AROUND = 6
"""The number of tokens shown on each side of the boundary between prompt and response."""


@command("show-prompts", BEFORE)
def show_prompts(
    config: ConfigArgument = "demo",
    overrides: Overrides = None,
    row: Annotated[int, typer.Option("--row", min=0, help="Index of the training row.")] = 0,
    as_json: Annotated[bool, typer.Option("--json", help="Print every training example as a line of JSON.")] = False,
) -> None:
    """Print what the models read for one training row.

    Shows the text that student, teacher and rewriter read, and the token ids
    where prompt and response join.

    [bold]Examples[/bold]
      raft-ray show-prompts demo --row 7
      raft-ray show-prompts raft data.train=train.jsonl teacher.template=my.txt
      raft-ray show-prompts auto data.train=chats.jsonl --json
    """
    from raft_ray.documents.preview import previewed_documents

    with previewed_documents(loaded := named_config(config, overrides)) as lines:
        for line in lines:
            print(printable(line), file=sys.stderr if as_json else sys.stdout)
        _show(loaded, row, as_json=as_json)


def _show(loaded: Config, row: int, *, as_json: bool) -> None:
    for model in loaded.refine.models.values():
        model.api_key_env = None  # No endpoint is asked.
    from raft_ray.data.run_tables import RunTables

    left_to_choose, tables = set(loaded.run.auto), RunTables()
    with redirect_stdout(sys.stderr if as_json else sys.stdout):
        print_choices(loaded, _SHOWN, tables=tables, brief=True)
    check(loaded, _SHOWN)
    # The rows that `auto` would hold out are shown too, since the user checks here how the whole table is read.
    if "eval.table_rows" in left_to_choose:
        loaded.eval.table_rows = 0
    if "eval.every" in left_to_choose:
        loaded.eval.every = 0
        loaded.eval.best_by = EvalConfig.best_by
    if as_json:
        print_examples(loaded, tables)
    else:
        print_prompts(loaded, row, Console(), tables)


def print_examples(config: Config, tables: RunTables | None = None) -> None:
    """Prints each training example as a line of JSON, and the run's notices on standard error."""
    from raft_ray import models
    from raft_ray.checks.preflight import preflight
    from raft_ray.distill.encoding import encode

    console = Console(stderr=True)
    with console.status("checks the rows") as status:
        prepared = preflight(
            config, _SHOWN, checked=lambda rows: status.update(f"{rows:,} rows checked"), tables=tables
        )
    _print_notices(prepared, console)
    decode = models.load_chat(prepared.folder, config.model).tokenizer.decode
    encoded, _ = encode(config, prepared.folder, prepared.train, prepared.tokens)
    for row, ids in zip(prepared.train, encoded.values(), strict=True):
        example = {
            "source": row.where,
            "prompt": decode(ids.prompt),
            "answer": decode(ids.answer),
            "teacher_prompt": decode(ids.teacher_prompt) if ids.teacher_prompt else None,
        }
        line = json.dumps(example, ensure_ascii=False)
        # Escape control characters, and non-ASCII text if the output is not UTF-8.
        is_safe = line.isprintable() and (sys.stdout.encoding or "").lower() == "utf-8"
        print(line if is_safe else json.dumps(example))


def _print_notices(prepared: Prepared, console: Console) -> None:
    notices, bad = list(prepared.notes), prepared.train.bad
    if bad:
        notices.append(f"left out: {len(bad)} of the rows, such as {bad[0]}: {bad[0].reason}")
    for notice in notices:
        console.print(Text(printable(notice), "yellow"), soft_wrap=True)


def print_prompts(config: Config, row: int, console: Console, tables: RunTables | None = None) -> None:
    """Prints the prompts of student, teacher and rewriter for one training row.

    Uses the row's fused answer or rewrite if the file has one, otherwise its gold answer. Raises as `preflight` does.
    """
    from raft_ray import models
    from raft_ray.checks.preflight import preflight
    from raft_ray.data.chats.tools import without_tools
    from raft_ray.distill.encoding import encode
    from raft_ray.generation.named_models import is_local_model, model_config
    from raft_ray.models.templates import asking
    from raft_ray.refine.refiner import kept_verbatim
    from raft_ray.refine.rewrite_prompts import rewrite_chat
    from raft_ray.refine.roles import load_templates
    from raft_ray.refine.solver import is_solvable

    prepared = preflight(config, _SHOWN, tables=tables)
    if not 0 <= row < len(prepared.train):
        raise ConfigError(f"--row {row}: the training set has rows 0 to {len(prepared.train) - 1}")
    _print_notices(prepared, console)
    chosen = prepared.train[row]
    encoded, _ = encode(config, prepared.folder, [chosen])
    print_row(models.load_chat(prepared.folder, config.model), encoded[row], console)
    if config.plan.shows_reference and config.teacher.reference is ShowReference.auto:
        console.print("A run tries the teacher first, and may use what teacher.reference=turn shows.", highlight=False)
    if not (config.refine.enabled and needs_stage1(config)) or kept_verbatim(chosen.answer, config.refine):
        return
    name = config.refine.rewriter
    templates = load_templates(config.refine)
    if is_solvable(chosen.answer, config.refine):
        console.print("Stage 1 asks the question as it is, and shows the answer only if that fails.", highlight=False)
        asked = asking(templates["solve"], without_tools(chosen.messages), answer=chosen.answer)
    else:
        asked, _ = rewrite_chat(templates, chosen.messages, chosen.answer)
    if is_local_model(config.refine, name):
        model = model_config(config, name)
        chat = models.load_chat(models.source(model), model)
        ids = chat.prompt(asked)
        title, text = f"[bold]rewriter ({name})[/] reads {len(ids)} tokens", str(chat.tokenizer.decode(ids))
    else:
        title = f"[bold]rewriter ({name}, by its own chat template)[/]"
        text = "\n".join(f"{each['role']}: {each['content']}" for each in asked)
    console.print()
    console.rule(title, align="left")
    console.print(Text(printable(text)), soft_wrap=True)


def print_row(chat: Chat, row: EncodedRow, console: Console) -> None:
    """Prints a row's student and teacher inputs, and the token ids around the boundary between prompt and response."""

    def decode(ids: list[int]) -> str:
        return printable(str(chat.tokenizer.decode(ids)))

    parts = {"student": row.prompt} | ({"teacher": row.teacher_prompt} if row.teacher_prompt else {})
    for name, prompt in parts.items():
        console.rule(f"[bold]{name}[/] reads {len(prompt)} tokens, then the response", align="left")
        # Let the terminal wrap, since an inserted line break would look like part of the prompt.
        console.print(Text.assemble(decode(prompt), (decode(row.answer), "green")), soft_wrap=True)
        console.print("\n[bold]The join[/], as id:token")
        for label, ids, style in (
            ("prompt ends", prompt[-_AROUND:], "yellow"),
            ("response begins", row.answer[:_AROUND], "green"),
        ):
            cells = "  ".join(f"{i}:{chat.tokenizer.decode([i])!r}" for i in ids)
            console.print(Text.assemble((f"{label:>15}  ", "dim"), (printable(cells), style)))
        console.print()
    end = repr(chat.tokenizer.decode(row.answer[-1:]))
    told = f"The answer has {len(row.answer)} tokens and ends with id {row.answer[-1]:d} ({plain(end)})."
    if row.teacher_prompt and not row.response:
        told += " In training the response is what the student samples; the teacher gets the same ids."
    console.print(told, highlight=False)
    console.print(plain(chat.summary()), highlight=False)
