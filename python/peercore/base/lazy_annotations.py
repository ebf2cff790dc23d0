"""Versions of `inspect.signature` and `inspect.get_annotations` that are safe to use on the application's code.

From Python 3.14 on, annotations are evaluated lazily, and `inspect` raises NameError if one names something undefined,
such as an import under `TYPE_CHECKING`. These versions return a forward reference instead.
"""

from __future__ import annotations

import inspect
import sys
from functools import partial

if sys.version_info >= (3, 14):
    from annotationlib import Format

    own_annotations = partial(inspect.get_annotations, format=Format.FORWARDREF)
    signature_of = partial(inspect.signature, annotation_format=Format.FORWARDREF)
else:
    own_annotations = inspect.get_annotations
    signature_of = inspect.signature
