"""A contract for import-linter: modules that import each other are few, and are in one package.

Its own contract `acyclic_siblings` allows no cycle at all.
"""

from __future__ import annotations

from collections.abc import Iterator
from os.path import commonpath

from grimp import ImportGraph
from importlinter import Contract, ContractCheck, fields, output


class SmallCycles(Contract):
    modules_max = fields.IntegerField()
    exceptions = fields.ListField(subfield=fields.StringField(), default=[])  # each is "PACKAGE: MODULES_MAX"

    def check(self, graph: ImportGraph, verbose: bool, **_: object) -> ContractCheck:
        problems = list(self._problems(graph))
        return ContractCheck(kept=not problems, metadata={"problems": problems})

    def render_broken_contract(self, check: ContractCheck) -> None:
        for problem in check.metadata["problems"]:
            output.print_error(problem)

    def _problems(self, graph: ImportGraph) -> Iterator[str]:
        for root in self.session_options["root_packages"]:  # it loads its public names on first use
            for imported in graph.find_modules_directly_imported_by(root):
                graph.remove_import(importer=root, imported=imported)
        exceptions = {package: int(size) for package, size in (each.split(":") for each in self.exceptions)}
        unused = set(exceptions)
        for cycle in cycles(graph):
            packages = {name if graph.find_children(name) else name.rpartition(".")[0] for name in cycle}
            if len(packages) == 1 and len(cycle) <= self.modules_max:
                continue
            package = commonpath([each.replace(".", "/") for each in packages]).replace("/", ".")
            unused.discard(package)
            if len(cycle) > exceptions.get(package, 0):
                yield f"{len(cycle)} modules import each other: {', '.join(cycle)}"
        for package in sorted(unused):
            yield f"{package} has no large cycle: delete its exception"


def cycles(graph: ImportGraph) -> list[tuple[str, ...]]:
    """The strongly connected components with more than one module."""
    found = set()
    for name in graph.modules:
        if others := graph.find_upstream_modules(name) & graph.find_downstream_modules(name):
            found.add(tuple(sorted({name, *others})))
    return sorted(found)
