"""Puts a workbook's corrected texts in the place of those that stage 1 and the streams' sources would write.

A message names its row by an id and has no answer of its own, so it follows every correction of that row.
"""

from dataclasses import replace
from functools import partial

from raft_ray.config import Response
from raft_ray.data import Row, RowTable
from raft_ray.review.corrections import DECLINE, EARLIER, Corrections
from raft_ray.synthesis.interface import StreamSource, Synthesis, TextSource, WrittenTexts
from raft_ray.synthesis.message_writer import askable_rows, message_check, messages_for
from raft_ray.synthesis.pool import NEVER_DECLINED_COSINE, POOL, labelled_lines
from raft_ray.synthesis.rewording import REWORDINGS, Rewordings, wording_lines


def with_corrected_rewrites(rows: RowTable, corrections: Corrections) -> RowTable:
    """Returns `rows` with the workbook's rewrite for each row that still has the answer for which it was written."""

    def corrected(row: Row) -> Row:
        answer, rewrite = corrections.rewrites.get(corrections.ids.get(row.line, ""), ("", ""))
        return replace(row, rewrite=rewrite, fused=rewrite) if answer == row.answer.strip() else row

    if not corrections.rewrites:
        return rows
    table = RowTable()
    table.write(map(corrected, rows))
    return table


def corrected_source(source: TextSource, corrections: Corrections) -> TextSource:
    """Returns a source that gives the workbook's texts, or `source` itself if the workbook has no sheet for it."""
    if isinstance(source, StreamSource) and source.name in corrections.held:
        return replace(source, write=partial(_held, source, corrections))
    write = {REWORDINGS.name: _rewordings, POOL.name: _pool}.get(source.name)
    return replace(source, write=partial(write, corrections)) if write and corrections.messages is not None else source


def _held(source: StreamSource, corrections: Corrections, synthesis: Synthesis) -> WrittenTexts:
    needs_answer = source.stream(synthesis.config).response is not Response.sampled
    given = corrections.held[source.name]
    taught = {row.prompt.strip().lower() for row in synthesis.rows}
    lines = [
        line
        for line in given
        if line["messages"][-1]["content"].lower() not in taught
        if (synthesis.fits(line) if "answer" in line else not needs_answer)
    ]
    return WrittenTexts(lines, _summary(len(lines), len(given), "are in the table, have no reply or are too long"))


def _places(corrections: Corrections, synthesis: Synthesis) -> dict[str, int]:
    return {corrections.ids[row.line]: row.index for row in synthesis.rows if row.line in corrections.ids}


def _new_rows(corrections: Corrections, synthesis: Synthesis) -> list[Row]:
    return [row for row in askable_rows(synthesis) if row.line not in corrections.ids]


def _rewordings(corrections: Corrections, synthesis: Synthesis) -> WrittenTexts:
    places = _places(corrections, synthesis)
    given = [each for each in corrections.messages or () if REWORDINGS.name in each.streams]
    given = [each for each in given if each.id not in (DECLINE, EARLIER)]
    pairs = [(places[each.id], each.text) for each in given if each.id in places]
    summary = _summary(len(pairs), len(given), "have the id of no trained row")
    if new := _new_rows(corrections, synthesis):
        written = synthesis.once(message_check).kept(messages_for(synthesis, new))
        pairs += written
        summary += f"; {len(written):,} were written for the {len(new):,} rows without an id"
    wordings: Rewordings = {}
    for index, text in dict.fromkeys(pairs):
        wordings.setdefault(index, []).append(text)
    return WrittenTexts(wording_lines(synthesis, wordings), summary)


def _pool(corrections: Corrections, synthesis: Synthesis) -> WrittenTexts:
    check, new = synthesis.once(message_check), _new_rows(corrections, synthesis)
    places: dict[str, int | None] = dict(_places(corrections, synthesis))
    if synthesis.config.distill.refusal is not None:
        places[DECLINE] = None
    earlier = {check.reply(place).strip(): place for place in range(len(synthesis.rows), len(check.rows))}
    given = [each for each in corrections.messages or () if POOL.name in each.streams or each.id == DECLINE]
    labels = {each.text: places[each.id] for each in given if each.id in places}
    labels |= {each.text: earlier[each.means] for each in given if each.id == EARLIER and each.means in earlier}
    if new and (declined := [text for text, place in labels.items() if place is None]):
        cosines = check.search.vectors(declined) @ check.search.vectors([row.prompt for row in new]).T
        for text, own in zip(declined, cosines, strict=True):
            if own.max() >= NEVER_DECLINED_COSINE:
                del labels[text]
    summary = _summary(len(labels), len(given), "have the id of no trained row, stand twice or are near a new row")
    indices = {row.index for row in new}
    for line in synthesis.written[REWORDINGS.name]:
        if line["row"] in indices:
            labels |= dict.fromkeys(line["questions"], line["row"])
    return WrittenTexts(list(filter(synthesis.fits, labelled_lines(synthesis, labels))), summary)


def _summary(kept: int, given: int, reason: str) -> str:
    return f"{kept:,} from the workbook" + f", without {given - kept:,} that {reason}" * (kept < given)
