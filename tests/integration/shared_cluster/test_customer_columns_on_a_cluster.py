"""A column with a key for each customer works at every node, right after a sign-up or an erasure at another."""

from dataclasses import replace
from datetime import timedelta

import pytest
import sqlalchemy as sa

from qkms_client import Client
from qkms_client.sqlalchemy import Reencryption, Unreadable, reencrypt
from sdk_rigs.customer_tables import connect, create_keys, define_user

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_each_node_serves_new_customers_and_clears_erased_ones(healthy, tmp_path):
    operator = healthy.operator
    prefix = create_keys(operator, (0,))
    engine = sa.create_engine(f"sqlite:///{tmp_path}/users.db", poolclass=sa.NullPool)
    user = define_user(operator, prefix)
    user.metadata.create_all(engine)
    connect(engine, user).add((0, "bob@example.com"))  # A live customer proves the cluster.
    for customer, node in enumerate(healthy.nodes, 1):
        with Client(replace(operator.profile, endpoints={node: healthy.cluster.network.rpc(node)})) as kms:
            db = connect(engine, define_user(kms, prefix))
            key = operator.create_key(f"{prefix}-{customer}", allow_leases=True)
            db.add((customer, "ada@example.com"))
            assert db.read()[-1] == (customer, "ada@example.com")
            assert db.find("ada@example.com") == [customer + 1]
            operator.erase_key(key, grace=timedelta())
            assert reencrypt(engine, db.User.email) == Reencryption(1, 0, {}, erased=customer)
            assert db.read()[-1] == (customer, Unreadable(key.name, is_erased=True))
