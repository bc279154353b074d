"""Linear-time regular expressions for the `pattern` of a param.

::

    alternatives = sequence ("|" sequence)*
    sequence     = (atom ("*" | "+" | "?" | "{n}" | "{n,}" | "{n,m}")?)*
    atom         = character | "." | "[" class "]" | "(" alternatives ")" | "(?:" alternatives ")" | "^" | "$" | escape

This subset means the same in Python, JavaScript, Go and Java. Ambiguous syntax, look-around and backreferences are
rejected. A pattern must match the whole value.

Matching simulates an NFA (Thompson, "Regular expression search algorithm", 1968; Cox, "Regular expression matching can
be simple and fast", 2007). Transitions are cached, so most characters cost one lookup.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Any, NoReturn

MAX_LENGTH = 1000  # characters of a pattern
MAX_DEPTH = 50  # nested groups
MAX_STATES = 5000  # NFA states, with repeats expanded
MAX_TRANSITIONS = 10_000  # cached transitions
MAX_WORK = 20_000_000  # states visited per value: a few seconds

Range = tuple[int, int]
Node = tuple[Any, ...]
"""`("set", ranges, negated)`, `("cat", nodes)`, `("alt", nodes)`, `("repeat", node, least, most)`, `("start",)`, or
`("end",)`."""

_LAST = 0x10FFFF
_CLASSES: dict[str, tuple[Range, ...]] = {
    "d": ((48, 57),),
    "w": ((48, 57), (65, 90), (95, 95), (97, 122)),
    "s": ((9, 13), (32, 32)),
}
_CONTROLS = {"t": "\t", "n": "\n", "r": "\r", "f": "\f", "v": "\v", "0": "\0"}
_HEX = {"x": 2, "u": 4}
_COUNT = re.compile(r"\{([0-9]{1,4})(,([0-9]{1,4})?)?\}")
_NAMED = re.compile(r"\?P?<[A-Za-z_]\w*>", re.ASCII)
_UNSUPPORTED: dict[str, str] = {
    "b": "`\\b` is not supported: a pattern matches the whole value",
    "B": "`\\B` is not supported: a pattern matches the whole value",
    "A": "`\\A` is not needed: a pattern matches the whole value",
    "Z": "`\\Z` is not needed: a pattern matches the whole value",
    "z": "`\\z` is not needed: a pattern matches the whole value",
    "p": "Unicode classes are not supported: list the characters, as in `[a-zäöü]`",
    "P": "Unicode classes are not supported: list the characters, as in `[a-zäöü]`",
}


class PatternError(ValueError):
    """An invalid pattern. `position` is the offset of the error."""

    def __init__(self, message: str, position: int) -> None:
        super().__init__(message)
        self.position = position


class MatchLimitExceeded(Exception):
    """The value is too long for the pattern."""


@lru_cache(maxsize=256)
def compile_pattern(text: str) -> Pattern:
    """Compile a pattern, or raise PatternError."""
    if len(text) > MAX_LENGTH:
        raise PatternError(f"longer than {MAX_LENGTH} characters", MAX_LENGTH)
    parser = _Parser(text)
    return Pattern(parser.whole(), ignore_case=parser.ignore_case)


class _Parser:
    """A recursive descent parser."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.at = 0
        self.depth = 0
        self.ignore_case = text.startswith("(?i)")
        if self.ignore_case:
            self.at = 4

    def fail(self, message: str, at: int | None = None) -> NoReturn:
        raise PatternError(message, self.at if at is None else at)

    def peek(self) -> str:
        return self.text[self.at : self.at + 1]

    def whole(self) -> Node:
        node = self.alternatives()
        if self.peek():
            self.fail("unmatched `)`")
        return node

    def alternatives(self) -> Node:
        branches = [self.sequence()]
        while self.peek() == "|":
            self.at += 1
            branches.append(self.sequence())
        return branches[0] if len(branches) == 1 else ("alt", branches)

    def sequence(self) -> Node:
        items = []
        while self.peek() not in ("", "|", ")"):
            items.append(self.repeated(self.atom()))
        return ("cat", items)

    def repeated(self, node: Node) -> Node:
        start, char = self.at, self.peek()
        if char not in ("*", "+", "?", "{") or not char:
            return node
        minimum, maximum = self.count()
        if node[0] in ("start", "end"):
            self.fail("there is nothing to repeat", start)
        if self.peek() == "?":  # laziness does not affect a full match
            self.at += 1
        if self.peek() in ("*", "+", "?", "{") and self.peek():
            self.fail("two repeats in a row; put the first one in a group")
        return ("repeat", node, minimum, maximum)

    def count(self) -> tuple[int, int | None]:
        simple: dict[str, tuple[int, int | None]] = {"*": (0, None), "+": (1, None), "?": (0, 1)}
        char = self.peek()
        if char in simple:
            self.at += 1
            return simple[char]
        match = _COUNT.match(self.text, self.at)
        if match is None:
            self.fail("expected `{n}`, `{n,}` or `{n,m}`; write `\\{` for a literal brace")
        minimum = int(match[1])
        maximum = minimum if match[2] is None else int(match[3]) if match[3] else None
        if maximum is not None and maximum < minimum:
            self.fail("the first count is greater than the second")
        self.at = match.end()
        return minimum, maximum

    def atom(self) -> Node:
        char = self.peek()
        start = self.at
        self.at += 1
        match char:
            case "(":
                return self.group(start)
            case "[":
                return self.bracket(start)
            case ".":
                return ("set", ((10, 10),), True)
            case "^":
                return ("start",)
            case "$":
                return ("end",)
            case "\\":
                return self.escape(start)
            case "*" | "+" | "?" | "{":
                self.fail("there is nothing to repeat", start)
            case "]" | "}":
                self.fail(f"unmatched `{char}`; write `\\{char}` to match it literally", start)
        return ("set", ((ord(char), ord(char)),), False)

    def group(self, start: int) -> Node:
        self.depth += 1
        if self.depth > MAX_DEPTH:
            self.fail(f"groups are nested deeper than {MAX_DEPTH} levels", start)
        if self.peek() == "?":
            self.group_kind(start)
        node = self.alternatives()
        if self.peek() != ")":
            self.fail("`(` is never closed", start)
        self.at += 1
        self.depth -= 1
        return node

    def group_kind(self, start: int) -> None:
        if self.text.startswith("?:", self.at):
            self.at += 2
        elif named := _NAMED.match(self.text, self.at):
            self.at = named.end()
        elif self.text.startswith(("?=", "?!", "?<=", "?<!"), self.at):
            self.fail("look-around is not supported: it cannot be matched in linear time", start)
        elif self.text.startswith("?i)", self.at):
            self.fail("`(?i)` must be at the start of the pattern", start)
        else:
            self.fail("unsupported group; use `(…)` or `(?:…)`", start)

    def escape(self, start: int) -> Node:
        ranges, negated = self.escaped(start)
        return ("set", ranges, negated)

    def escaped(self, start: int) -> tuple[tuple[Range, ...], bool]:
        """Parse an escape sequence after its backslash."""
        char = self.peek()
        self.at += 1
        if char.lower() in _CLASSES and char:
            return _CLASSES[char.lower()], char.isupper()
        if char in _HEX:
            digits = self.text[self.at : self.at + _HEX[char]]
            if not re.fullmatch(f"[0-9A-Fa-f]{{{_HEX[char]}}}", digits):
                self.fail(f"`\\{char}` takes {_HEX[char]} hexadecimal digits", start)
            self.at += len(digits)
            return ((int(digits, 16), int(digits, 16)),), False
        if char in _CONTROLS:
            char = _CONTROLS[char]
        elif char in _UNSUPPORTED:
            self.fail(_UNSUPPORTED[char], start)
        elif char.isdigit() or char == "k":
            self.fail("back references are not supported: they cannot be matched in linear time", start)
        elif not char:
            self.fail("trailing backslash", start)
        elif char.isalpha():
            self.fail(f"unknown escape `\\{char}`", start)
        return ((ord(char), ord(char)),), False

    def bracket(self, start: int) -> Node:
        negated = self.peek() == "^"
        self.at += negated
        ranges: list[Range] = []
        first = True
        while self.peek() != "]" or first:
            if not self.peek():
                self.fail("`[` is never closed", start)
            if first and self.peek() == "]":
                self.fail("empty character class; write `\\]` for a literal bracket")
            ranges += self.member()
            first = False
        self.at += 1
        return ("set", tuple(ranges), negated)

    def member(self) -> tuple[Range, ...]:
        start = self.at
        low, single = self.member_end()
        if self.peek() != "-" or self.text[self.at + 1 : self.at + 2] in ("]", ""):
            return low
        self.at += 1
        high, also_single = self.member_end()
        if not (single and also_single):
            self.fail("a range needs two single characters; write `\\-` for a literal hyphen", start)
        if high[0][0] < low[0][0]:
            self.fail("the range runs backwards", start)
        return ((low[0][0], high[0][0]),)

    def member_end(self) -> tuple[tuple[Range, ...], bool]:
        start, char = self.at, self.peek()
        self.at += 1
        if char == "\\":
            ranges, negated = self.escaped(start)
            ranges = _complement(ranges) if negated else ranges
            return ranges, len(ranges) == 1 and ranges[0][0] == ranges[0][1]
        if char == "[" or self.text[start : start + 2] in ("&&", "--", "~~", "||"):
            self.fail(f"other languages read `{char}` in a class differently; write `\\{char}`", start)
        return ((ord(char), ord(char)),), True


def _complement(ranges: tuple[Range, ...]) -> tuple[Range, ...]:
    gaps, at = [], 0
    for low, high in sorted(ranges):
        if low > at:
            gaps.append((at, low - 1))
        at = high + 1
    return (*gaps, (at, _LAST))


_MATCH = 0  # the accepting state


class Pattern:
    """A compiled NFA. Each state is a tuple of its kind, its arguments and the indexes of its successors."""

    def __init__(self, node: Node, *, ignore_case: bool) -> None:
        self.ignore_case = ignore_case
        self.states: list[Any] = [("match",)]
        self.start = self._compile(node, _MATCH)
        self.transitions: dict[tuple[frozenset[int], str, bool], frozenset[int]] = {}

    def matches(self, value: str) -> bool:
        """Return whether the whole value matches. Raises MatchLimitExceeded."""
        work = 0
        current = self._closure([self.start], True, not value)
        last = len(value) - 1
        for number, char in enumerate(value):
            key = (current, char, number == last)
            after = self.transitions.get(key)
            if after is None:
                work += len(self.states)
                if work > MAX_WORK:
                    raise MatchLimitExceeded
                after = self._step(key)
            if not after:
                return False
            current = after
        return _MATCH in current

    def _step(self, key: tuple[frozenset[int], str, bool]) -> frozenset[int]:
        current, char, last = key
        following = [
            self.states[state][3] for state in current if state != _MATCH and self._accepts(self.states[state], char)
        ]
        if len(self.transitions) >= MAX_TRANSITIONS:
            self.transitions.clear()
        self.transitions[key] = reached = self._closure(following, False, last)
        return reached

    def _closure(self, states: list[int], at_start: bool, at_end: bool) -> frozenset[int]:
        """Return the consuming and accepting states in the epsilon closure of `states`."""
        seen, closure = set(states), set()
        while states:
            state = states.pop()
            form, *rest = self.states[state]
            match form:
                case "set" | "match":
                    closure.add(state)
                    continue
                case "start" if not at_start:
                    continue
                case "end" if not at_end:
                    continue
            for successor in rest:
                if successor not in seen:
                    seen.add(successor)
                    states.append(successor)
        return frozenset(closure)

    def _accepts(self, state: Any, char: str) -> bool:
        _, ranges, negated, _ = state
        codes = [ord(char)]
        if self.ignore_case:
            codes += [ord(variant) for variant in (char.lower(), char.upper()) if len(variant) == 1]
        inside = any(low <= code <= high for low, high in ranges for code in codes)
        return inside is not negated

    def _add(self, *state: Any) -> int:
        if len(self.states) >= MAX_STATES:
            raise PatternError("the pattern is too large: its repeats have too many parts", 0)
        self.states.append(state)
        return len(self.states) - 1

    def _compile(self, node: Node, following: int) -> int:
        """Compile `node` to continue at state `following`, and return its start state."""
        match node:
            case ("set", ranges, negated):
                return self._add("set", ranges, negated, following)
            case ("cat", nodes):
                for child in reversed(nodes):
                    following = self._compile(child, following)
                return following
            case ("alt", nodes):
                return self._add("split", *[self._compile(child, following) for child in nodes])
            case ("repeat", inner, minimum, maximum):
                return self._repeat(inner, minimum, maximum, following)
            case (edge,):
                return self._add(edge, following)
        raise AssertionError(node)

    def _repeat(self, inner: Node, minimum: int, maximum: int | None, following: int) -> int:
        if maximum is None:
            loop = self._add("split", following)
            self.states[loop] = ("split", self._compile(inner, loop), following)
            following = loop
        else:
            end = following
            for _ in range(maximum - minimum):
                following = self._add("split", self._compile(inner, following), end)
        for _ in range(minimum):
            first = self._compile(inner, following)
            if first == following:  # empty body: nested repeats of it would take exponential time
                break
            following = first
        return following
