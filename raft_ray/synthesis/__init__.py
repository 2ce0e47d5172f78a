"""The texts that a model writes before training: rehearsal prompts, rewordings and neighbours.

interface.py      what a source of texts provides, and how its texts are cached, stored and resumed
example_lines.py  the lines of a stream's file, and their encoder
catalogue.py      the list of sources, and a training's table of streams
subjects.py       the name that each question is about, which rewordings and neighbours both use
"""
