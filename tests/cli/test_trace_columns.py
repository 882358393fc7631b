"""Traces with a header are read by column name, and a totals row is not a request."""

import pytest

from shmcache.cli.bench.traces import trace
from shmcache.errors import ConfigError


def read(tmp_path, text):
    (tmp_path / "trace").write_text(text)
    found = trace.read(tmp_path / "trace")
    return found.ids.tolist(), None if found.sizes is None else found.sizes.tolist()


@pytest.mark.parametrize(
    "text",
    [
        "key,size\na,10\nb,5\na,10\nTotal,25\n",
        "a 10\nb 5\na 10\nTOTAL 25\n",
        "key;size\na;10\nb;5\na;10\n;25\n",
        "key,size\na,10\nb,5\na,10\nSum:,=SUM(B2:B4)\n",
        "size,key\n10,a\n5,b\n10,a\n25,Total\n",
        "time,size,op,key\n1,10,get,7\n2,5,get,8\n3,10,set,7\nTotal,25\n",
        "key,size,note\na,10,\nb,5,two words\na,10,\n",
        ",key,size\n0,a,10\n1,b,5\n2,a,10\n",
        "\tkey\tsize\n0\ta\t10\n1\tb\t5\n2\ta\t10\n",
        "id,Cache Key,Size (bytes),p99\n1,a,10,3\n2,b,5,3\n3,a,10,3\n",
        "key,size\na 10\nb 5\na 10\n",
        "time key size\n1 a 10\n2 b 5\n3 a 10\n",
        "Requests of Monday\n\nkey,size\na,10\nb,5\nkey,size\na,10\n",
    ],
)
def test_same_requests(tmp_path, text):
    assert read(tmp_path, text) == ([0, 1, 0], [10, 5, 10])


@pytest.mark.parametrize(
    "text", ["timestamp,key\n1,7\n2,8\n3,7\n", "key,time,op\na,1,x\nb,2,x\na,3,x\n", "key\na\nb\na\nTotal\n"]
)
def test_without_sizes(tmp_path, text):
    assert read(tmp_path, text) == ([0, 1, 0], None)


def test_a_key_may_be_called_total(tmp_path):
    assert read(tmp_path, "a,10\ntotal,10\nb,3\n") == ([0, 1, 2], [10, 10, 3])
    assert read(tmp_path, "a,10\nb,5\ntotal,7\n") == ([0, 1, 2], [10, 5, 7])
    assert read(tmp_path, "total,5\na,5\ntotal,10\n") == ([0, 1, 0], [5, 5, 10])


def test_a_total_in_another_language(tmp_path):
    assert read(tmp_path, "a;5\n" * 10 + "Gesamt;50\n") == ([0] * 10, [5] * 10)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("key,url,size\na,b,1\n", "key and url"),
        ("key,size,bytes\na,1,2\n", "size and bytes"),
        ("size\n10\n5\n", "none of keys"),
        ("when,what,much\n1,a,5\n", "name the columns"),
        ("key,size\na,1\n,5\nb,1\n", "line 3"),
    ],
)
def test_ambiguous_files_are_refused(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        read(tmp_path, text)
