"""Inspects the application's code. From Python 3.14 on, `inspect` raises if an annotation names something undefined."""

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
