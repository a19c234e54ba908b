"""Finds the checks that `--long` changes, so that a long run need not repeat the others."""

import functools
import inspect
import os
import re
import sys
from typing import Any

HERE = os.path.dirname(os.path.abspath(__file__))
source_of = functools.cache(inspect.getsource)


def has_long_form(function: Any) -> bool:
    """Whether a check, or a helper that it names, asks its context for a size or a bound on speed."""
    reached = [function]
    for definition in reached:
        source = source_of(definition)
        if re.search(r"context\.(long|target|patience)\b", source):
            return True
        module = sys.modules[definition.__module__]
        for name, attribute in re.findall(r"(\w+)(?:\.(\w+))?", source):
            value = getattr(module, name, None)
            if inspect.ismodule(value):
                value = getattr(value, attribute, None)
            if is_helper(value) and value not in reached:
                reached.append(value)
    return False


def is_helper(value: Any) -> bool:
    """Whether it is a function or class of these checks."""
    is_definition = inspect.isfunction(value) or inspect.isclass(value) and not issubclass(value, tuple)
    return is_definition and getattr(inspect.getmodule(value), "__file__", "").startswith(HERE)
