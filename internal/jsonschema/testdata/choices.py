"""Prints the schemas of choices-py.json. Needs Pydantic 2."""

import json
from typing import Annotated, Literal, Union

from pydantic import Field, TypeAdapter, create_model

codes = [chr(65 + i // 26) + chr(65 + i % 26) for i in range(250)]


def nodes(child: str, tags: list[object]) -> object:
    return Union[tuple(create_model(f"{child}{i}", left=child, right=child, op=tag) for i, tag in enumerate(tags))]


Tree = Union[Annotated[nodes("Tree", [Literal["add"], Literal["mul"], Literal["sub"]]), Field(discriminator="op")], int]
Untagged = Union[nodes("Untagged", [bool, None, Annotated[str, Field(pattern="^sub$")]]), int]
Event = Union[tuple(create_model(kind, n=int, kind=(Literal[kind], kind)) for kind in codes[:30])]
types = {
    "tree": Tree,
    "untagged": Untagged,
    "codes": list[Union[tuple(Literal[code] for code in codes)]],
    "events": list[Annotated[Event, Field(discriminator="kind")]],
    "tuple": tuple[Tree, Tree, tuple[()]],
}
print(
    json.dumps({"Pydantic 2": {name: TypeAdapter(t).json_schema() for name, t in types.items()}}, separators=(",", ":"))
)
