"""Implements DUMP and RESTORE, which convert between keys and the RDB payloads of core/model/rdb/."""
