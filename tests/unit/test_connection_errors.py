from raftq_k8s.connection_errors import describe_error


def test_error_without_a_text_is_described_by_its_type():
    assert describe_error("http://a:7480", EOFError()) == "http://a:7480: EOFError"
