"""Compares the path patterns of policy rules, and makes example paths for them. Pure.

In a *pattern*, `+` stands for one segment, and a last `*` for any rest. So a pattern is a set of paths. An ACL judges only
single paths. To learn what it permits for a whole pattern, callers ask it about *examples*: typical paths of that pattern.
"""

from typing import Final

_SEGMENT: Final = "\ue000"
_REST: Final = "\ue001"
"""In an example, these stand for `+` and `*`. They are Unicode's characters for private use, so that no narrower rule covers
the example by chance."""


def overlap(one: str, other: str) -> str | None:
    """Return the pattern of the paths that both cover: "kv/app/db" for "kv/app/*" and "kv/+/db". None if there are none."""
    ones = one.split("/")
    others = other.split("/")
    common: list[str] = []
    for index, (mine, theirs) in enumerate(zip(ones, others, strict=False)):
        # Either pattern may end here with `*`. That one, `wide`, then covers all the rest of the other, `narrow`, provided
        # that the other's segment can begin with the text before the `*`.
        for wide, narrow in ((ones, others), (others, ones)):
            if index == len(wide) - 1 and wide[index].endswith("*"):
                start = wide[index][:-1]
                if narrow[index].startswith(start):
                    return "/".join(common + narrow[index:])
                if narrow[index] == "+":
                    # "kv/ap*" and "kv/+/db" share the paths with one segment that starts with "ap". No pattern can express
                    # that, so the result has an example of such a segment.
                    return "/".join([*common, start + _SEGMENT, *narrow[index + 1 :]])
        if mine != theirs and "+" not in (mine, theirs):
            return None
        common.append(theirs if mine == "+" else mine)
    return "/".join(common) if len(ones) == len(others) else None


def literal_start(pattern: str) -> str:
    """Return the text before any wildcard. Of two patterns that overlap, one such start begins with the other."""
    return pattern.partition("+")[0].partition("*")[0]


def examples(pattern: str, slashes_max: int = 0) -> list[str]:
    """Return typical paths of a pattern, the shortest first.

    Other rules may treat the depths below a last `*` differently, as "kv/+" and "kv/+/+" do below "kv/*". So such a pattern
    gets an example for each depth, up to `slashes_max` slashes: with 2, "kv/*" gets paths like "kv/x" and "kv/x/x".
    """
    path = "/".join(_SEGMENT if each == "+" else each for each in pattern.split("/"))
    if not path.endswith("*"):
        return [path]
    shortest = path.removesuffix("*") + _REST
    further_segments_max = max(0, slashes_max - path.count("/"))
    return [shortest + f"/{_REST}" * count for count in range(further_segments_max + 1)]


def pattern_of(example: str) -> str:
    """Return a result of `examples` or `overlap` with `+` and `*` in place of the characters that stand for them."""
    return example.replace(_SEGMENT, "+").replace(_REST, "*")
