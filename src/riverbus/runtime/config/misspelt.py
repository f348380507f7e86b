"""Finds ignored variables that were probably meant for [eviction] or [backup].

They can't be errors, because a node that ran with them must still start (see `settings_in` in config.py). A name counts
if its prefix and section are nearly right. Without one of the two it may be another program's. Then it counts only if
its key is exact, and would protect data in a section that is in use and lacks it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from difflib import get_close_matches

from riverbus.core.model.eviction import NO_EVICTION
from riverbus.runtime.config.backup_section import Backup
from riverbus.runtime.config.sections import EvictionSection
from riverbus.runtime.config.suspect_settings import Action, Doubt

_LIKENESS = 0.75  # of a misspelt key and the right one: two swapped letters in four
_SECTION_LIKENESS = 0.8  # "election" is not "eviction"
_EVICTION_SYNONYMS = {"databases": r"db|database", "patterns": r"pattern|prefix|key|match|glob"}
_BACKUP_SYNONYMS = {  # the first that matches holds
    "passphrase_file": r"(pass|phrase|crypt).*(file|path)$",
    "passphrase": r"pass|phrase|crypt|cipher|gpg|^(pwd?|enc_key|key|secret)(_file)?$",
    "secret_key": r"secret.*key",
    "access_key": r"access_?key|key_id",
    "endpoint": r"endpoint",
    "region": r"region",
    "keep": r"keep|ret[ae]i?n|expir|prune|rotat|ttl|days|weeks|months|count$|(^|_)age$",
    "room": r"room|size|space|quota",
    "every": r"every|interval|period|frequency|schedule|cron$",
    "to": r"bucket|s3|^(to|dest|destination|target|dir|directory|folder|path|prefix|location|repo|repository|ur[il])$",
}


def misspelt_for_eviction(section: EvictionSection, ignored: Mapping[str, str]) -> Iterator[Doubt]:
    """Yields a doubt for each of the ignored variables that seems meant for this section."""
    keys = EvictionSection.model_fields
    is_in_use = section.policy != NO_EVICTION
    lacking = {"databases", "patterns"} - section.model_fields_set if is_in_use else set()
    for variable, written in _attempts(ignored, ("eviction", "evict"), lacking):
        key = _meant_key(written, keys, _EVICTION_SYNONYMS)
        yield _doubt(variable, "eviction", keys if key is None else [key], Action.EVICTION)


def misspelt_for_backup(section: Backup, ignored: Mapping[str, str]) -> Iterator[Doubt]:
    """Yields the same for [backup]. Scripts have such variables too, so one that is like no key does not count."""
    may_lack_passphrase = section.to is not None and not states_encryption(section)
    lacking = {"passphrase", "passphrase_file"} if may_lack_passphrase else set()
    for variable, written in _attempts(ignored, ("backup",), lacking):
        key = _meant_key(written or "to", Backup.model_fields, _BACKUP_SYNONYMS)
        if key in ("passphrase", "passphrase_file"):
            yield _doubt(variable, "backup", [key], Action.EXPIRY, Action.PLAIN_UPLOAD)
        elif key is not None:
            yield _doubt(variable, "backup", [key], Action.EXPIRY)


def states_encryption(section: Backup) -> bool:
    """Returns whether a section has a passphrase, or says that it wants none."""
    return any((section.passphrase, section.passphrase_file, section.plaintext))


def _attempts(ignored: Mapping[str, str], sections: tuple[str, ...], lacking: set[str]) -> Iterator[tuple[str, str]]:
    """Yields each variable that names a section or a key that it lacks, with the key as it is written."""
    for variable in sorted(name for name, value in ignored.items() if value):
        name = "_".join(re.findall(r"[a-z0-9]+", variable.lower()))
        has_prefix, name = _strip(name, ("riverbus",))
        has_section, key = _strip(name, sections)
        is_named_in_part = (has_prefix or has_section) and key in lacking
        if (has_prefix and has_section) or is_named_in_part:
            yield variable, key


def _strip(name: str, words: tuple[str, ...]) -> tuple[bool, str]:
    """Returns whether a name begins with something like one of the words, and the name without that."""
    first, _, rest = name.partition("_")
    second, _, after_second = rest.partition("_")
    if first + second in words:
        return True, after_second
    if get_close_matches(first, words, cutoff=_SECTION_LIKENESS):
        return True, rest
    joined = next((word for word in words if name.startswith(word)), "")
    return bool(joined), name.removeprefix(joined)


def _meant_key(written: str, keys: Collection[str], synonyms: Mapping[str, str]) -> str | None:
    if written in keys:
        return written
    near = get_close_matches(written, keys, n=1, cutoff=_LIKENESS)
    synonymous = [key for key, pattern in synonyms.items() if re.search(pattern, written)]
    return next(iter(synonymous + near), None)


def _doubt(variable: str, section: str, keys: Iterable[str], *suspends: Action) -> Doubt:
    meant = " or ".join(f"RIVERBUS_{section}_{key}".upper() for key in keys)
    remedy = f"did you mean {meant}? If it is your own variable, rename it or set it to nothing here"
    return Doubt(variable, "is not a setting", remedy, suspends)
