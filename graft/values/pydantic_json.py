"""Detection of the pydantic models whose JSON form is not simply that of their fields."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import pydantic


@lru_cache(maxsize=256)
def customizes_json(cls: Any) -> bool:
    """Return whether a model configures its own serialization, which then applies to requests and output."""
    decorators, fields = cls.__pydantic_decorators__, cls.model_fields.values()
    serializers = (pydantic.PlainSerializer, pydantic.WrapSerializer)
    return bool(
        decorators.field_serializers
        or decorators.model_serializers
        or any(key.startswith(("ser", "json_encoders")) and setting for key, setting in cls.model_config.items())
        or any(field.exclude or getattr(field, "exclude_if", None) for field in fields)
        or any(isinstance(item, serializers) for field in fields for item in field.metadata)
    )
