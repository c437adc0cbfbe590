"""Names that appear as string literals in the C++ sources.

These entries cover what a short run of the programs does not reach, and the
releases whose programs were not at hand. A `*` in a name stands for a place
that the sources do not tell.
"""

import re

_SETTING = (
    r"(?:\.(?:Text|Choice|Switch|Number|Duration|Address|Addresses|List|Int"
    r'|Size)|\bsize)\(\s*"([a-z][a-z0-9-]*)",[^;]*;'
)
_JOB_KEY = (
    r"(?:\.(?:Text|Choice|Bool|Number|Duration|Int|Size|Map|List|Entries)\("
    r'|\bRead\w+\(\s*\w+,)\s*"([a-z][a-z0-9_]*)"(?:,\s*[\w.]+,\s*\{("[^}]*)\})?'
)
# These only read metrics, so they must not keep a removed name alive.
_METRIC_READERS = ("common/health/checks", "common/health/observation")
_JSON_WRITERS = ("client/cli", "worker")


def read_flags(source):
    """A flag that a helper function declares gets the command `*`."""
    surface = {}
    for _, text in _files(source, "client/cli", "server", "worker"):
        for function in text.split("\n}\n"):
            commands = re.findall(r'Config config\(\s*"([^"]+)"', function)
            command = commands[0] if len(commands) == 1 else "*"
            for match in re.finditer(_SETTING, function):
                if "Config" in function and ".Hidden()" not in match[0]:
                    surface[f"flag {command} --{match[1]}"] = ""
    return surface


def read_job_keys(source):
    """The entries have no path, because the keys are read map by map."""
    surface = {}
    for _, text in _files(source, "common", "worker"):
        if "YamlMap" in text:
            for key, choices in re.findall(_JOB_KEY, text):
                surface[f"job {key}"] = ""
                for choice in re.findall(r'"([^"]+)"', choices):
                    surface[f"job {key}: {choice}"] = ""
    return surface


def read_metrics(source):
    return {
        f"metric * {name}": ""
        for path, text in _files(source, "client/loading", "common", "server")
        if not path.startswith(_METRIC_READERS) and "etric" in text
        for name in re.findall(r'"(paramo_[a-z0-9_]+)"', text)
    }


def read_json_keys(source):
    surface = {}
    for _, text in _files(source, *_JSON_WRITERS):
        keys = re.findall(r'\\"([a-z][a-z0-9_]*)\\": ', text)
        for call in re.findall(r"JsonObject\(\s*\{[^;]*;", text):
            keys += re.findall(r'\{"([a-z][a-z0-9_]*)",', call)
        if "Cell" in text or "JsonObject" in text:
            keys += re.findall(r'\{"([a-z][a-z0-9_]*)",\s*[^"\s]', text)
        for columns in re.findall(r"\bRecords \w+\(\s*\{([^}]*)\}", text):
            keys += re.findall(r'"([a-z][a-z0-9_]*)"', columns)
        surface |= {f"json * {key}": "" for key in keys}
    return surface


def with_wildcards(surface):
    """Adds the `*` entry that each flag, metric or JSON key satisfies."""
    wildcards = {}
    for name in surface:
        last = name.split()[-1].rpartition(".")[2]
        wildcards[f"{name.split()[0]} * {last}"] = ""
    return surface | wildcards


def _files(source, *folders):
    for folder in folders:
        for path in sorted((source / folder).rglob("*.cc")):
            yield str(path.relative_to(source)), path.read_text()
