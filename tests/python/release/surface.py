"""Lists what programs can rely on: public names with their parameters, and the commands with their flags.

Only the modules and classes in docs/reference/api.md are public. Run this at a release's commit to record them:

    python tests/python/release/surface.py > tests/data/release_X/surface.lines
"""

import contextlib
import enum
import inspect
import io
import json
import pkgutil
import re
from pathlib import Path

from peercore import cli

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


def help_of(words):
    """Return what `peercore WORDS --help` prints."""
    with contextlib.redirect_stdout(io.StringIO()) as printed, contextlib.suppress(SystemExit):
        cli.main([*words, "--help"])
    return printed.getvalue()


def flags(words):
    """Return the flags of a command."""
    text = help_of(words).partition("\nCommands:")[0]  # the prose after that may mention the subcommands' flags
    listed = re.findall(r"^  (-\S.*?)(?:  |$)", text.partition("\nOptions:")[2] or text, re.MULTILINE)
    return sorted({flag for line in listed for flag in re.findall(r"(?<![\w-])--?[a-z][\w-]*", line)})


def commands(words=()):
    """Yield the words of every command."""
    yield words
    listed = "".join(re.findall(r"^Commands.*:\n((?:.+\n)+)", help_of(words), re.MULTILINE))
    for name in re.findall(r"^  (\w[\w-]*)", listed, re.MULTILINE):
        yield from commands((*words, name))


if __name__ == "__main__":
    for name, value in public_names().items():
        print(name, json.dumps(describe(value)))
    for words in commands():
        print("$", json.dumps([words, flags(words)]))
