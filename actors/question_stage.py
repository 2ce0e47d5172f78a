"""The first stage of a run, in which a model writes questions about the documents among `data.train`.

It comes before the run is settled, since the number and the lengths of the rows decide the run's settings. Only a run
with documents imports Ray here.
"""

from functools import partial

from actors.settle import check_before_choices, joined_machine, pinned_config
from raft_ray.config import Config
from raft_ray.config.scope import Scope
from raft_ray.data.run_tables import RunTables
from raft_ray.documents.finding import sort_sources


def write_questions(
    config: Config, scope: Scope, tables: RunTables | None = None, overrides: list[str] | None = None
) -> tuple[Config, RunTables]:
    """Has the documents' rows written, unless the run has stored them or has no documents.

    Args:
        overrides: those of a command, as for `final_config`.

    Returns:
        A pinned copy of `config`, and the tables with the rows.

    Raises:
        RaftError: if the documents cannot be read, or the model writes no usable question.
    """
    tables = tables or RunTables()
    config = pinned_config(config, scope, overrides, tables)
    if not scope.reads_rows or tables.written or tables.old_reader:
        return config, tables
    if not tables.copy_of(config, "train") and (sources := sort_sources(config.data)).has_documents:
        from actors.runtime.cluster import cluster, is_on_cluster
        from actors.runtime.nodes import check_shared
        from actors.synthesis.document_rows import write_document_rows

        # The run's own checks come only after the writing, which may take hours.
        check_before_choices(config)
        if Scope.TRAIN in scope and is_on_cluster(config.run):
            with cluster(config, scope=Scope.NONE):
                check_shared(config, scope)
        write_document_rows(config, sources, tables, partial(joined_machine, config))
    return config, tables
