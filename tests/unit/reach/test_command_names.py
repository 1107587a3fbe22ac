from pgstead import agent
from pgstead.reach.base import as_user, named


def test_a_message_names_a_program_that_is_sent_along() -> None:
    script = ["env", "A=b", *agent.command("packages/install.sh", "etcd")]
    assert named(script) == ["install", "etcd"]
    assert named(agent.command("hosts/resolve.py", "db1")) == ["python3", "db1"]
    assert named(["env", "http_proxy=http://me:word@proxy", "pip"]) == ["pip"]
    nested = as_user("etcd", agent.command("disks/size.sh", "/"))
    assert named(nested) == ["size", "/"]
    assert named(["sh", "-c", "exit 1"]) == ["sh", "-c", "exit 1"]
