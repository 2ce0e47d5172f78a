"""Turns documents into training rows: questions whose answers are the documents' own sentences.

    finding.py          which of the sources are documents
    reading.py          a file as blocks:
                            markup.py, office.py ──> HTML ── html_content.py ── html_blocks.py
                            pdf_words.py ── pdf_tables.py ── pdf_pages.py ── pdf_blocks.py
                            plain_text.py
    tables.py           headers and merged cells, for every format
    marks.py            raised text, footnotes and unreadable pieces, for every format
    contents.py         printed tables of contents, for every format
    passages.py         blocks as passages, each with its title and headings
    collection.py       all passages of a run, and what could not be read
    aims.py             the names, numbers and pieces of a passage that questions ask for
    question_writer.py  a model's questions, which `evidence.py` checks
    store.py            the files of those rows

`actors.question_stage` runs the model. From there on a run reads the rows like any table.
"""
