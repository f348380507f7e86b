"""The benchmark of the hit rate compares caches of the same size."""

import pytest

from benchmarks.cache import Load, Model, replay, run, zipf_batches


@pytest.mark.parametrize(("counts_reads", "hit_rate"), [(True, 1), (False, 0.75)])
def test_only_the_model_of_an_lru_keeps_a_key_that_was_read_again(counts_reads, hit_rate):
    result = replay([[name] for name in "abac" + "acac"], [Model(2, counts_reads).read])
    assert (result.hit_rate, result.keys) == (hit_rate, 2)


@pytest.mark.variation
@pytest.mark.needs("redis-server")
def test_both_servers_evict_and_hold_as_many_keys():
    load = Load(reads=3_000, value_bytes=16_000)
    results = run(load)
    assert results["Riverbus"].keys < len(set().union(*zipf_batches(load.reads))) / 2
    assert results["Redis"].keys == pytest.approx(results["Riverbus"].keys, rel=0.05)
    assert all(0 < result.hit_rate < 1 for result in results.values())
