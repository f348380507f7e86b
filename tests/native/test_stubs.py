"""The stubs name all that the crate exports, and Python does not take them for the crate."""

import ast
from pathlib import Path

import riverbus
from riverbus import _native

PACKAGE = Path(riverbus.__file__).parent


def declared_names():
    for gathered in ast.parse((PACKAGE / "_native.pyi").read_text()).body:
        if isinstance(gathered, ast.ImportFrom):
            stub = PACKAGE.parent.joinpath(*gathered.module.split(".")).with_suffix(".pyi")
            for node in ast.parse(stub.read_text()).body:
                if isinstance(node, ast.ClassDef | ast.FunctionDef):
                    yield node.name
                elif isinstance(node, ast.AnnAssign):
                    yield node.target.id


def test_the_stubs_declare_each_name_of_the_crate_once():
    public = [name for name in declared_names() if not name.startswith("_")]
    assert sorted(public) == sorted(_native.__all__)


def test_no_folder_would_be_imported_where_the_crate_is_missing():
    assert not (PACKAGE / "_native").exists()
