"""Finds the names that one source file uses from the v1.2 services, without running the file.

`usage` compares these with the native services, for ``doctor``. Applications also import dynamically, so this is a
small abstract interpreter. It tracks values through assignments, loops over literals, and *helpers*, which are
functions that call `__import__` or `import_module`. If a module's name cannot be determined, it records the line.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from peercore.overlay.catalog import GRAFTS, PACKAGE, SERVICES, SUBMODULES

Function = ast.FunctionDef | ast.AsyncFunctionDef

NAMED_GRAFTS = {name: graft for name, graft in GRAFTS.items() if not graft.owners}
"""The grafts that replace top-level names of a module, which other files may import."""

_MODULES = {name: name for name in SERVICES} | {graft.host: name for name, graft in NAMED_GRAFTS.items()}
"""v1.2 module -> the service that replaces it, or something in it."""
_IMPORTERS = frozenset({"__import__", "import_module"})
_GUARDS = frozenset({"ImportError", "ModuleNotFoundError", "AttributeError", "Exception", "BaseException"})
"""Code that catches one of these exceptions expects that a name may be missing."""
_ANY = "*"
"""The wildcard for the unknown parts of a string."""
_MAX_CALL_DEPTH = 4


class Use(NamedTuple):
    """One use of a service's name, or of a private attribute.

    `file` is relative to the application's root. `guarded` means that the code expects that the name may be missing.
    For an attribute, `service` and `owner` name the service and the class or function that the object came from, or are
    "" if that is unknown.
    """

    name: str
    file: str
    line: int
    guarded: bool = False
    service: str = ""
    owner: str = ""

    def __str__(self) -> str:
        return f"{self.name} ({self.file}:{self.line})"


class DefinedClass(NamedTuple):
    """One of the application's classes.

    `service` and `owner` name the service's class that it extends, or are "" if this file does not show that. `bases`
    has the last part of each base's name, and `methods` has the private methods that the class defines.
    """

    name: str
    bases: list[str]
    service: str
    owner: str
    methods: list[Use]


@dataclass(frozen=True)
class _Imported:
    """A module, or a name in a module that is not a service."""

    name: str


@dataclass(frozen=True)
class _Object:
    """A class or function, or the result of calling it. `service` is "" if it does not come from a service."""

    service: str
    name: str = ""


def importing_functions(tree: ast.Module) -> dict[str, Function]:
    """Return the functions of a file that import by a call, themselves or through one another."""
    if not any(isinstance(node, ast.Call) and _last_name(node.func) in _IMPORTERS for node in ast.walk(tree)):
        return {}
    calls = {
        function: {_last_name(node.func) for node in ast.walk(function) if isinstance(node, ast.Call)}
        for function in ast.walk(tree)
        if isinstance(function, Function)
    }
    found: dict[str, Function] = {}
    for _ in range(_MAX_CALL_DEPTH):
        found = {function.name: function for function, names in calls.items() if names & {*_IMPORTERS, *found}}
    return found


class SourceReader(ast.NodeVisitor):
    """Collects `uses` by service, `private` attributes, `defined` classes, and the lines of `unknown` imports.

    Visiting an expression returns its value as far as it is known: a str, list, dict, `_Imported`, `_Object`, or None.

    - `package` is the base of relative imports, or "" outside the services package.
    - `host_of` names the graft that replaces classes in this file, if any.
    - `helpers` maps module names to their `importing_functions`. This file's are under "".
    - `classes` has the names of the application's own classes.
    - `is_other` says whether a bare module name refers, in this file, to something other than the service.
    """

    def __init__(
        self,
        file: str,
        package: str,
        host_of: str | None,
        helpers: Mapping[str, Mapping[str, Function]],
        classes: set[str],
        is_other: Callable[[str], bool],
    ) -> None:
        self.uses: dict[str, list[Use]] = {host_of: []} if host_of else {}
        self.private: list[Use] = []
        self.defined: list[DefinedClass] = []
        self.unknown: list[int] = []
        self._file = file
        self._package = package
        self._host_of = host_of
        self._helpers = helpers
        self._classes = classes
        self._is_other = is_other
        self._values: dict[str, Any] = {}  # by name, or dotted name such as self.limiter
        self._members: dict[str, Any] = {}  # the values of self and self.x in the current class
        self._top = self._values
        self._globals: set[str] = set()
        self._pending: list[tuple[Function, dict[str, Any], dict[str, Any]]] = []
        self._defined: set[Function] = set()
        self._followed: set[Function] = set()
        self._calls: list[int] = []  # lines of the calls that are being followed
        self._returned: Any = None
        self._guarded = False

    # -- scopes

    def visit_Module(self, node: ast.Module) -> None:
        """Read the top level, then the functions: they see what is defined below them."""
        self.generic_visit(node)
        helpers = {each for each in self._helpers[""].values() if _parameters(each)}
        while self._pending:
            # A helper is read without arguments only if no call gave it any, so it comes last.
            index = next((i for i, each in enumerate(self._pending) if each[0] not in helpers), -1)
            function, scope, self._members = self._pending.pop(index)
            if function not in self._followed & helpers:
                self._run(function, scope, {})

    def visit_FunctionDef(self, node: Function) -> None:
        """Put the body off until the enclosing code is read."""
        for each in (*node.decorator_list, node.args):
            self.visit(each)
        if node not in self._defined:
            self._defined.add(node)
            self._pending.append((node, self._values, self._members))

    visit_AsyncFunctionDef = visit_FunctionDef

    def visit_ClassDef(self, node: ast.ClassDef) -> None:
        """Visit a class. A subclass of a service's class counts as belonging to that service."""
        if self._host_of and _is_replaced(self._host_of, node.name):
            return  # it is what gets replaced
        bases = [self.visit(base) for base in node.bases]
        kind = next((base for base in bases if isinstance(base, _Object) and base.service), _Object(""))
        base_names = [
            base.name.rpartition(".")[2] if isinstance(base, _Imported) else _last_name(written)
            for base, written in zip(bases, node.bases, strict=True)
        ]
        private = [each for each in node.body if isinstance(each, Function) and is_private(each.name)]
        methods = [Use(each.name, self._file, each.lineno) for each in private]
        self.defined.append(DefinedClass(node.name, base_names, kind.service, kind.name, methods))
        outer = self._members
        self._members = {"self": kind, "cls": kind}
        scope = self._values
        own = dict(self._values)
        for each in (*node.decorator_list, *node.body):
            self._values = scope if isinstance(each, Function) else own  # methods do not see the class's names
            self.visit(each)
        self._values = scope
        self._members = outer
        self._values[node.name] = kind

    def _run(self, function: Function, scope: dict[str, Any], arguments: dict[str, Any]) -> Any:
        """Visit a function's body in a copy of `scope`, and return its result as far as it is known."""
        outer = self._values, self._returned
        self._values = dict(scope)
        self._returned = None
        for each in _parameters(function):
            annotated = self.visit(each.annotation) if each.annotation else None
            self._values[each.arg] = arguments.get(each.arg, annotated if isinstance(annotated, _Object) else None)
        for statement in function.body:
            self.visit(statement)
        returned = self._returned
        self._values, self._returned = outer
        return returned

    def visit_Lambda(self, node: ast.Lambda) -> None:
        """Visit a lambda, whose parameters shadow outer names."""
        outer = self._values
        self._values = self._values | {each.arg: None for each in node.args.args}
        self.generic_visit(node)
        self._values = outer

    def visit_Global(self, node: ast.Global) -> None:
        """Record the names whose assignments other functions can see."""
        self._globals.update(node.names)

    def visit_Return(self, node: ast.Return) -> None:
        """The first known value counts; later ones are fallbacks."""
        value = self.visit(node.value) if node.value else None
        self._returned = self._returned or value

    # -- statements

    def visit_Import(self, node: ast.Import) -> None:
        """Bind modules."""
        for each in node.names:
            module = self._import(each.name)
            top = each.name.partition(".")[0]
            if inside := self._submodule(each.name):
                self._use(*inside, node.lineno, self._guarded)
            self._values[each.asname or top] = module if each.asname else _Imported(top)

    def visit_ImportFrom(self, node: ast.ImportFrom) -> None:
        """Bind what is taken out of a module."""
        module = self._import("." * node.level + (node.module or ""))
        for each in node.names:
            self._values[each.asname or each.name] = self._attribute(module, each.name, node.lineno)

    def visit_Assign(self, node: ast.Assign | ast.AnnAssign | ast.AugAssign | ast.NamedExpr) -> Any:
        """`x = None` is a fallback or a placeholder, and does not hide what x is otherwise."""
        value = self.visit(node.value) if node.value and not isinstance(node, ast.AugAssign) else None
        if isinstance(node, (ast.AugAssign, ast.AnnAssign)):
            self.visit(node.value if isinstance(node, ast.AugAssign) else node.annotation)
        is_none = isinstance(node.value, ast.Constant) and node.value.value is None
        for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
            if not is_none:
                self._bind(target, value)
            elif not isinstance(target, ast.Name):
                self.visit(target)
        return value

    visit_AnnAssign = visit_AugAssign = visit_NamedExpr = visit_Assign

    def _bind(self, target: ast.expr, value: Any) -> None:
        if isinstance(target, (ast.Tuple, ast.List)):
            known = isinstance(value, list) and len(value) == len(target.elts)
            for index, each in enumerate(target.elts):
                self._bind(each, value[index] if known else None)
        elif isinstance(target, ast.Subscript) and isinstance(table := self.visit(target.value), dict):
            table[_text(self.visit(target.slice))] = value
        else:
            if not isinstance(target, ast.Name):
                self.visit(target)
            if name := _dotted(target):
                (self._members if name.startswith("self.") else self._values)[name] = value
            if name in self._globals:
                self._top[name] = value

    def visit_If(self, node: ast.If) -> None:
        """Visit both branches. A string that either one changes is unknown afterwards."""
        self.visit(node.test)
        for branch in (node.body, node.orelse):
            uses = self.uses
            if branch is node.body and _last_name(node.test) == "TYPE_CHECKING":  # it never runs, but names classes
                self.uses = {}
            before = {name: value for name, value in self._values.items() if isinstance(value, str)}
            for statement in branch:
                self.visit(statement)
            self._values.update({name: None for name, value in before.items() if self._values[name] != value})
            self.uses = {service: [] for service in self.uses} | uses

    def visit_Try(self, node: ast.Try) -> None:
        """Mark the uses in the body as guarded if a handler would catch a missing name."""
        caught = {_last_name(name) for each in node.handlers if each.type for name in ast.walk(each.type)}
        outer = self._guarded
        self._guarded = outer or bool(caught & _GUARDS) or any(each.type is None for each in node.handlers)
        for each in node.body:
            self.visit(each)
        self._guarded = outer
        found = {name: value for name, value in self._values.items() if isinstance(value, _Object) and value.service}
        for rest in (*node.handlers, *node.orelse, *node.finalbody):
            self.visit(rest)
        self._values.update(found)  # a handler's substitutes are for when the service is missing

    def visit_For(self, node: ast.For) -> None:
        """Read the body once for each item."""
        self._loop(node.target, node.iter, node.body)
        for each in node.orelse:
            self.visit(each)

    def _loop(self, target: ast.expr, items: ast.expr, body: list[Any]) -> list[list[Any]]:
        known = self.visit(items)
        results = []
        for item in list(known) if isinstance(known, (list, dict)) else [None]:
            self._bind(target, item)
            results.append([self.visit(each) for each in body])
        return results

    # -- expressions

    def visit_ListComp(self, node: ast.ListComp | ast.SetComp | ast.GeneratorExp | ast.DictComp) -> Any:
        """Like a loop, with a scope of its own."""
        outer = self._values
        self._values = dict(self._values)
        *others, last = node.generators
        for each in others:
            self._loop(each.target, each.iter, each.ifs)
        # In `{**each for ...}`, the key is the mapping, and there is no value.
        parts = [node.key, node.value or ast.Constant(None)] if isinstance(node, ast.DictComp) else [node.elt]
        rows = self._loop(last.target, last.iter, [*parts, *last.ifs])
        self._values = outer
        return {_text(row[0]): row[1] for row in rows} if isinstance(node, ast.DictComp) else [row[0] for row in rows]

    visit_SetComp = visit_GeneratorExp = visit_DictComp = visit_ListComp

    def visit_Constant(self, node: ast.Constant) -> Any:
        """Return a string literal. Other constants cannot name a module."""
        return node.value if isinstance(node.value, str) else None

    def visit_JoinedStr(self, node: ast.JoinedStr) -> str:
        """An f-string."""
        return "".join(_text(self.visit(n.value if isinstance(n, ast.FormattedValue) else n)) for n in node.values)

    def visit_BinOp(self, node: ast.BinOp) -> str | None:
        """Evaluate string concatenation."""
        left = self.visit(node.left)
        right = self.visit(node.right)
        return _text(left) + _text(right) if isinstance(node.op, ast.Add) else None

    def visit_IfExp(self, node: ast.IfExp) -> Any:
        """Either side, if it is a module or object."""
        _, *sides = map(self.visit, (node.test, node.body, node.orelse))
        return next((side for side in sides if isinstance(side, (_Imported, _Object))), None)

    def visit_List(self, node: ast.List | ast.Tuple | ast.Set) -> list[Any]:
        """A literal sequence. An empty one is filled elsewhere, with unknown items."""
        return [self.visit(each) for each in node.elts] or [None]

    visit_Tuple = visit_Set = visit_List

    def visit_Dict(self, node: ast.Dict) -> dict[str, Any]:
        """Evaluate a dict literal. An empty one is filled elsewhere, with unknown items."""
        items = zip(node.keys, node.values, strict=True)
        return {_text(key and self.visit(key)): self.visit(value) for key, value in items} or {_ANY: None}

    def visit_Subscript(self, node: ast.Subscript) -> Any:
        """An entry of a table, or of `sys.modules`."""
        table = self.visit(node.value)
        key = _text(self.visit(node.slice))
        if table == _Imported("sys.modules") and _ANY not in key:
            return self._import(key)
        return table.get(key) if isinstance(table, dict) else None

    def visit_Name(self, node: ast.Name) -> Any:
        """What the name was bound to."""
        if self._host_of and _is_replaced(self._host_of, node.id):
            return self._use(self._host_of, node.id, node.lineno)
        if isinstance(node.ctx, ast.Store):  # as in `with … as name`
            self._values[node.id] = None
        if node.id == "__package__":
            return self._package or None
        return self._members.get(node.id) or self._values.get(node.id)

    def visit_Attribute(self, node: ast.Attribute) -> Any:
        """What the attribute was bound to, or what its owner has."""
        found = self._attribute(self.visit(node.value), node.attr, node.lineno)
        name = _dotted(node)
        return self._members.get(name) or self._values.get(name) or found

    def visit_Call(self, node: ast.Call) -> Any:
        """Imports, `getattr`, helpers that import, and constructors."""
        owner = self.visit(node.func.value) if isinstance(node.func, ast.Attribute) else None
        if isinstance(node.func, ast.Attribute):
            function = self._attribute(owner, node.func.attr, node.lineno)
        else:
            function = self.visit(node.func)
        given = [self.visit(each) for each in node.args]
        keywords = {each.arg or "": self.visit(each.value) for each in node.keywords}
        module, _, name = (function.name if isinstance(function, _Imported) else _last_name(node.func)).rpartition(".")
        is_local = isinstance(node.func, ast.Name) or _dotted(node.func).startswith(("self.", "cls."))
        if name in _IMPORTERS:
            return self._import_by_call(name, node, given, keywords)
        if helper := self._helpers.get(module.rpartition(".")[2] or ("" if is_local else _ANY), {}).get(name):
            return self._follow(helper, node, given, keywords)
        if name == "getattr" and len(given) > 1 and _ANY not in _text(given[1]):
            return self._attribute(given[0], given[1], node.lineno, guarded=len(given) > 2)
        if name == "getattr" and given and isinstance(given[0], _Imported) and self._service(given[0].name) in SERVICES:
            self.unknown.append(self._calls[0] if self._calls else node.lineno)
        if isinstance(owner, dict) and name in ("items", "values"):
            return [list(item) for item in owner.items()] if name == "items" else list(owner.values())
        if isinstance(owner, list):  # `append`, or a change that leaves an unknown item
            owner.append(given[0] if name == "append" and given else None)
        if isinstance(function, _Object):
            return function
        return _Object("") if name in self._classes else None

    def _follow(self, helper: Function, call: ast.Call, given: list[Any], keywords: dict[str, Any]) -> Any:
        """Evaluate a call of a helper, by visiting its body with the call's arguments."""
        if len(self._calls) == _MAX_CALL_DEPTH:
            self.unknown.append(self._calls[0])
            return None
        spec = helper.args
        names = [each.arg for each in (*spec.posonlyargs, *spec.args) if each.arg not in ("self", "cls")]
        defaults = {name: self.visit(v) for name, v in zip(reversed(names), reversed(spec.defaults), strict=False)}
        rest = {spec.vararg.arg: given[len(names) :]} if spec.vararg else {}
        self._followed.add(helper)
        self._calls.append(call.lineno)
        returned = self._run(helper, self._values, defaults | dict(zip(names, given, strict=False)) | rest | keywords)
        self._calls.pop()
        return returned

    # -- what is noted

    def _import_by_call(self, importer: str, call: ast.Call, given: list[Any], keywords: dict[str, Any]) -> Any:
        name = _text(given[0] if given else keywords.get("name"))
        if name.startswith("."):
            name = _text(given[1] if given[1:] else keywords.get("package")) + name
        if _ANY in name:
            if any(fnmatchcase(each, name) or fnmatchcase(f"{PACKAGE}.{each}", name) for each in _MODULES):
                self.unknown.append(self._calls[0] if self._calls else call.lineno)
            return None
        module = self._import(name)
        gives_top = importer == "__import__" and len(given) < 4 and "fromlist" not in keywords
        return _Imported(name.partition(".")[0]) if gives_top else module

    def _import(self, name: str) -> _Imported:
        if self._package and name.startswith(".") and not name.startswith(".."):
            name = f"{self._package}{name}".rstrip(".")
        if service := self._service(name):
            self.uses.setdefault(service, [])
        return _Imported(name)

    def _service(self, module: str) -> str | None:
        service = _MODULES.get(module.removeprefix(f"{PACKAGE}."))
        return None if service and "." not in module and self._is_other(module) else service

    def _submodule(self, module: str) -> tuple[str, str] | None:
        """Return the service and the name in it, for a module inside a service that is a package."""
        package, _, name = module.rpartition(".")
        service = self._service(package)
        return (service, name) if service and service in SUBMODULES else None

    def _attribute(self, owner: Any, name: str, line: int, guarded: bool = False) -> Any:
        """Evaluate ``owner.name``, and record it if it is a service's name or a private attribute."""
        line = self._calls[0] if self._calls else line
        guarded = guarded or self._guarded
        if isinstance(owner, _Imported):
            service = self._service(owner.name)
            if inside := self._submodule(owner.name):
                return self._use(inside[0], name if name == "*" else f"{inside[1]}.{name}", line, guarded)
            if service and _is_replaced(service, name) and name not in SUBMODULES.get(service, ()):
                return self._use(service, name, line, guarded)
            if service or owner.name == PACKAGE or not is_private(name):
                return self._import(f"{owner.name}.{name}")
        if is_private(name) and owner != _Object(""):
            origin = (owner.service, owner.name) if isinstance(owner, _Object) else ("", "")
            self.private.append(Use(name, self._file, line, guarded, *origin))
        return None

    def _use(self, service: str, name: str, line: int, guarded: bool = False) -> _Object:
        uses = self.uses.setdefault(service, [])
        if name != "*":
            uses.append(Use(name, self._file, line, guarded))
        elif service in SERVICES:
            self.unknown.append(line)
        return _Object(service, name.rpartition(".")[2])


def is_private(name: str) -> bool:
    """Whether a name has one leading underscore."""
    return name.startswith("_") and not name.startswith("__")


def _is_replaced(service: str, name: str) -> bool:
    """Return whether peercore replaces this name of the service's v1.2 module. A graft replaces only a few."""
    return service not in GRAFTS or name in GRAFTS[service].names


def _parameters(function: Function) -> list[ast.arg]:
    spec = function.args
    every = (*spec.posonlyargs, *spec.args, spec.vararg, *spec.kwonlyargs, spec.kwarg)
    return [each for each in every if each and each.arg not in ("self", "cls")]


def _text(value: Any) -> str:
    return value if isinstance(value, str) else _ANY


def _last_name(node: ast.AST) -> str:
    return node.attr if isinstance(node, ast.Attribute) else getattr(node, "id", "")


def _dotted(node: ast.expr) -> str:
    """Return a name with dots as it stands there, "" for any other expression."""
    if isinstance(node, ast.Attribute):
        return (owner := _dotted(node.value)) and f"{owner}.{node.attr}"
    return getattr(node, "id", "")
