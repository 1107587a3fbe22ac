from pgstead import agent
from pgstead.reach.base import named


def test_a_message_names_a_program_that_is_sent_along() -> None:
    script = ["env", "A=b", *agent.command("packages/install.sh", "etcd")]
    assert named(script) == ["install", "etcd"]
    assert named(agent.command("hosts/resolve.py", "db1")) == ["python3", "db1"]
    assert named(["env", "http_proxy=http://me:word@proxy", "pip"]) == ["pip"]
    assert named(["sh", "-c", "exit 1"]) == ["sh", "-c", "exit 1"]
