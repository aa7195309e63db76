"""Whole numbers in text that people and programs send."""

#: As many as the largest number of 64 bits has.
DIGITS_MAX = 20


def is_number(text: str) -> bool:
    """Whether *text* is a whole number without a sign, which `int` then takes.

    `str.isdigit` does not promise that: `int` refuses "²", and more than 4,300 digits.
    """
    return text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX
