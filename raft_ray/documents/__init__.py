"""Turns documents into training rows: questions whose answers are the documents' own text.

    finding.py          which of the sources are documents
    reading.py          a file as blocks, by plain_text.py or
                            markup.py, office.py ──> HTML ── html_content.py ── html_blocks.py
                            pdf_words.py ── pdf_tables.py ── pdf_pages.py ── pdf_blocks.py
                        with tables.py, marks.py, symbol_fonts.py and omissions.py for every format
    excerpts.py         a section as answers: sentences, rows, and whole lists, definitions and code
    passages.py         those answers in passages, which collection.py gathers for a run
    question_writer.py  a model's questions, which aims.py aims and evidence.py checks
    store.py            the files of those rows

`actors.question_stage` runs the model. From there on a run reads the rows like any table.
"""
