"""Lists what programs can rely on: public names with their parameters, and the commands with their flags.

Run with a release installed, it prints that release's `surface.lines`, given the modules that its documents name:

    python tests/python/release/surface.py peercore.cbor … > tests/data/release_X/surface.lines
"""

import contextlib
import enum
import importlib
import inspect
import io
import json
import re
import sys
from pathlib import Path

import peercore
from peercore import cli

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


def names(module):
    """Yield `module:name` and the value of everything public in a module; classes also where pickles look for them."""
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", None) == module.__name__]
    for name in sorted(getattr(module, "__all__", [name for name in own if not name.startswith("_")])):
        value = getattr(module, name)
        yield f"{module.__name__}:{name}", value
        if inspect.isclass(value):
            if _is_ours(value) and value.__module__ != module.__name__:
                yield f"{value.__module__}:{value.__qualname__}", None
            members = {each for kind in value.__mro__ if _is_ours(kind) for each in vars(kind)}
            for each in sorted(each for each in members if not each.startswith("_")):
                yield f"{module.__name__}:{name}.{each}", getattr(value, each)


def _is_ours(kind):
    return kind.__module__.split(".")[0] == "peercore"


def help_of(words):
    """Return what `peercore WORDS --help` prints."""
    with contextlib.redirect_stdout(io.StringIO()) as printed, contextlib.suppress(SystemExit):
        cli.main([*words, "--help"])
    return printed.getvalue()


def flags(words):
    """Return the flags of a command."""
    listed = re.findall(
        r"^  (-\S.*?)(?:  |$)", help_of(words).partition("\nOptions:")[2] or help_of(words), re.MULTILINE
    )
    return sorted({flag for line in listed for flag in re.findall(r"(?<![\w-])--?[a-z][\w-]*", line)})


def commands(words=()):
    """Yield the words of every command."""
    yield words
    listed = "".join(re.findall(r"^Commands.*:\n((?:.+\n)+)", help_of(words), re.MULTILINE))
    for name in re.findall(r"^  (\w[\w-]*)", listed, re.MULTILINE):
        yield from commands((*words, name))


if __name__ == "__main__":
    package = Path(peercore.__file__).parent
    listing = [path for path in package.rglob("*.py") if "\n__all__ = " in path.read_text("utf-8")]
    modules = {".".join(path.relative_to(package.parent).with_suffix("").parts) for path in listing}
    for module in sorted({name.removesuffix(".__init__") for name in modules} | set(sys.argv[1:])):
        for name, value in names(importlib.import_module(module)):
            print(name, json.dumps(describe(value)))
    for words in commands():
        print("$", json.dumps([words, flags(words)]))
