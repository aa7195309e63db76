"""The words for yes and no in options, as Go's strconv.ParseBool has them. Pure."""

YES = ("1", "t", "T", "TRUE", "true", "True")
NO = ("0", "f", "F", "FALSE", "false", "False")
