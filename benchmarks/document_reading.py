"""Measures how the time to read a PDF into passages grows with its pages.

    python benchmarks/document_reading.py FILE.pdf

The file's pages are repeated to 200 and to 2,000 pages, and the two are read in turn.
"""

import argparse
import tempfile
import time
from pathlib import Path
from statistics import median

import pypdfium2
from rich.progress import track

from raft_ray.documents.passages import split_passages
from raft_ray.documents.reading import read_document

PAGES = (200, 2000)
ROUNDS = 3


def repeated(source: Path, pages: int, folder: Path) -> Path:
    original, copy = pypdfium2.PdfDocument(source), pypdfium2.PdfDocument.new()
    copy.import_pages(original, [page % len(original) for page in range(pages)])
    copy.save(path := folder / f"{pages}.pdf")
    return path


def seconds_to_read(path: Path) -> float:
    start = time.process_time()
    split_passages(read_document(path))
    return time.process_time() - start


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path)
    source = parser.parse_args().file
    seconds_to_read(source)  # The libraries are loaded before the timing.
    with tempfile.TemporaryDirectory() as folder:
        files = [repeated(source, pages, Path(folder)) for pages in PAGES]
        rounds = [list(map(seconds_to_read, files)) for _ in track(range(ROUNDS), "reading", transient=True)]
    ratio = median(long / short for short, long in rounds)
    seconds = median(long for _, long in rounds)
    print(f"{PAGES[1]:,} pages take {ratio:.1f} times as long as {PAGES[0]:,} ({seconds:.0f} s)")


if __name__ == "__main__":
    main()
