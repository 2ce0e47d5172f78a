"""Lets users read and correct all that a run trains.

    RUN ── `example_workbook` ──> workbook ── a person ──> `data.train` ── `corrections` ──> `corrected_texts`

The sheet `table` is read like any other table. Each other sheet takes the place of texts that a model would write.
"""
