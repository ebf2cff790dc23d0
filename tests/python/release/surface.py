"""Lists what programs can rely on: public names with their parameters, and the commands with their flags.

Only the modules and classes in docs/reference/api.md are public. Run this at a release's commit to record them:

    python tests/python/release/surface.py > tests/data/release_X/surface.lines
"""

import enum
import inspect
import json
import pkgutil
import re
from pathlib import Path

from peercore.cli import app, run
from peercore.cli.commands import command_of

API_REFERENCE = Path(__file__).parents[3] / "docs/reference/api.md"
PLAIN = (str, int, float, bool, type(None))


def describe(value):
    """Return what a caller depends on: a value, or whether to await and the parameters as [name, kind, default]."""
    if isinstance(value, enum.Enum):
        return {"value": value.value}
    if not callable(value) or (inspect.isclass(value) and issubclass(value, (enum.Enum, BaseException))):
        return {}
    try:
        parameters = inspect.signature(value).parameters.values()
    except ValueError:  # a native method
        return {}
    described = [[each.name, each.kind.name, _default(each)] for each in parameters]
    return {"async": inspect.iscoroutinefunction(value), "parameters": described}


def _default(parameter):
    if parameter.default is parameter.empty:
        return "required"
    # Also a text or a number whose class marks it as the default.
    is_plain = type(parameter.default).__repr__ in (str.__repr__, int.__repr__)
    return repr(parameter.default) if is_plain or type(parameter.default) in PLAIN else "..."


def public_names():
    """Return everything that the API reference makes public, as a dict from `module:name` to the value."""
    listed = re.findall(r"^\| \[`(peercore[\w.]+)`\]", API_REFERENCE.read_text("utf-8"), re.MULTILINE)
    found = {}
    for dotted_name in sorted(["peercore", *listed]):
        value = pkgutil.resolve_name(dotted_name)
        if inspect.ismodule(value):
            for name in _exported_names(value):
                found.update(_with_members(dotted_name, name, getattr(value, name)))
        else:
            module_name, _, name = dotted_name.rpartition(".")
            found.update(_with_members(module_name, name, value))

    # A pickle refers to a class by the module that defines it. That path must stay, even if the module is internal.
    for value in list(found.values()):
        if inspect.isclass(value) and _is_ours(value):
            found.setdefault(f"{value.__module__}:{value.__qualname__}", None)
    return found


def _exported_names(module):
    if hasattr(module, "__all__"):
        return sorted(module.__all__)
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    return sorted(name for name in own if not name.startswith("_"))


def _with_members(module_name, name, value):
    """Yield `module:name` with its value. For a class, also yield the public attributes."""
    yield f"{module_name}:{name}", value
    if inspect.isclass(value):
        members = {each for kind in value.__mro__ if _is_ours(kind) for each in vars(kind)}
        for each in sorted(each for each in members if not each.startswith("_")):
            yield f"{module_name}:{name}.{each}", getattr(value, each)


def _is_ours(kind):
    return kind.__module__.split(".")[0] == "peercore"


def commands():
    """Return the flags of every command, by its words. An action such as `mesh jobs repeat` counts as a command."""
    root = command_of(app.app)
    found = {(): _flags(root)}
    for name, command in root.commands.items():
        if name == "run":  # it parses its arguments without typer
            found[name,] = sorted(re.findall(r"^  (--?[a-z][\w-]*)", run.HELP, re.MULTILINE))
        else:
            found.update(_with_subcommands((name,), app.load_part(name) if name in app.PARTS else command))
    return found


def _with_subcommands(words, command):
    yield words, _flags(command)
    for parameter in command.params:
        if parameter.name == "action":  # its metavar lists the actions, which share the command's flags
            yield from (((*words, action), []) for action in parameter.metavar.strip("[]").split("|"))
    for name, each in getattr(command, "commands", {}).items():
        if not each.hidden:
            yield from _with_subcommands((*words, name), each)


def _flags(command):
    options = [each for each in command.params if each.param_type_name == "option" and not each.hidden]
    return sorted(flag for option in options for flag in (*option.opts, *option.secondary_opts))


if __name__ == "__main__":
    for name, value in public_names().items():
        print(name, json.dumps(describe(value)))
    for words, flags in commands().items():
        print("$", json.dumps([words, flags]))
