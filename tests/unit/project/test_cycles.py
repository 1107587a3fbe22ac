"""No module of pgstead imports itself through others, not even inside a function."""

from graphlib import TopologicalSorter

import grimp


def test_there_is_no_import_cycle() -> None:
    graph = grimp.build_graph("pgstead", exclude_type_checking_imports=True, cache_dir=None)
    imports = {
        # A package may re-export from its own modules.
        module: {
            imported
            for imported in graph.find_modules_directly_imported_by(module)
            if not imported.startswith(f"{module}.")
        }
        for module in graph.modules
    }
    TopologicalSorter(imports).prepare()  # raises CycleError, which lists the modules
