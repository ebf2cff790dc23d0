"""Versions of `inspect.signature` and `inspect.get_annotations` that are safe to use on the application's code.

Annotations are evaluated lazily, and `inspect` raises NameError if one names something undefined, such as an import
under `TYPE_CHECKING`. These versions return a forward reference instead.
"""

from __future__ import annotations

import inspect
from annotationlib import Format
from functools import partial

own_annotations = partial(inspect.get_annotations, format=Format.FORWARDREF)
signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
