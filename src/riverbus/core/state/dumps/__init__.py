"""DUMP and RESTORE: between keys and the payloads of core/model/rdb/."""
