"""Lets tests share the charts that have the same arguments. Most reports of the tests differ in one place only."""

import cloudpickle

from raft_ray.report import charts, figures, refine_page, timing

_drawn = {}


def _remembering(draw):
    def chart(*arguments, **keywords):
        key = cloudpickle.dumps((draw, arguments, keywords))
        if key not in _drawn:
            _drawn[key] = draw(*arguments, **keywords)
        return _drawn[key]

    return chart


def share_charts(monkeypatch):
    for module in (figures, refine_page, timing):
        for name in vars(module).keys() & {"line_chart", "scatter", "stacked_bars"}:
            monkeypatch.setattr(module, name, _remembering(getattr(charts, name)))
