# Code generated from internal/protocol/settings by make generate. DO NOT EDIT.

DURATION_SETTINGS = {
    "visibility",
    "backoff_min",
    "backoff_max",
    "disconnect_timeout",
    "quiet",
}
