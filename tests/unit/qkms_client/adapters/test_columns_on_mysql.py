"""What MySQL and MariaDB do differently: they cut values, hide triggers, and spell indexes in their own ways."""

from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import orm
from sqlalchemy.dialects import mysql
from sqlalchemy.exc import DataError, DBAPIError, IntegrityError, OperationalError

from basics.unique_keys import create_key
from qkms_client.sqlalchemy import EncryptedString, Reencryption, blind_index, cells, reencrypt, rotation
from qkms_client.sqlalchemy.triggers import grants_trigger
from sdk_rigs.adapter_guides import load_guide, load_migration

pytestmark = [pytest.mark.node, pytest.mark.slow]

ADA = "ada@example.com"
EVE = "ève@example.com"
DRIVERS = ["mysql+pymysql", "mysql+mysqlconnector"]
FITS = "a" * (130 - 109)
"""The longest indexed value in a varbinary(130)."""


@pytest.fixture
def db(kms, mariadb):
    key = create_key(kms, allow_leases=True)
    name = key.replace("-", "_")
    index_key = create_key(kms, "HMAC_SHA256", allow_older_versions=True)
    with sa.create_engine(mariadb, poolclass=sa.NullPool).begin() as admin:
        admin.exec_driver_sql(f"CREATE DATABASE {name}")
    engine = sa.create_engine(mariadb.set(database=name))

    def run(statement, parameters=None):
        with engine.begin() as connection:
            result = connection.execute(
                sa.text(statement) if isinstance(statement, str) else statement, parameters
            )
            return result.all() if result.returns_rows else None

    def define(table="users", declared=None, options="", **more):
        if declared:
            run(f"CREATE TABLE {table} (id int PRIMARY KEY AUTO_INCREMENT, email {declared}) {options}")
        kind = EncryptedString(kms, key, index_key=index_key, name="users.email")
        columns = sa.Column("id", sa.Integer, primary_key=True), sa.Column("email", kind, **more)
        return sa.Table(table, sa.MetaData(), *columns)

    yield SimpleNamespace(engine=engine, run=run, define=define, name=name)
    engine.dispose()


@pytest.mark.parametrize("declared", ["varbinary(100)", "binary(200)"])
@pytest.mark.parametrize("storage", ["InnoDB", "MyISAM"])
def test_reencrypt_leaves_a_value_whose_cell_would_not_fit(db, declared, storage):
    users = db.define("users", declared, f"ENGINE={storage}")
    db.run("INSERT INTO users (email) VALUES (:email)", {"email": ADA})
    before = db.run("SELECT email FROM users")
    result = reencrypt(db.engine, users.c.email, from_plaintext=True)
    assert (result.rewritten, result.remaining, db.run("SELECT email FROM users")) == (0, 1, before)
    assert f"users.email is {declared} in the database" in result.failed[1,]
    db.run("ALTER TABLE users MODIFY email MEDIUMBLOB")
    assert reencrypt(db.engine, users.c.email, from_plaintext=True) == Reencryption(1, 0, {})


@pytest.mark.parametrize(("dialect", "is_in_model"), [("mysql", True), ("mariadb", False)])
def test_reencrypt_keeps_a_timestamp_that_the_database_updates(db, dialect, is_in_model):
    users = db.define("users", "blob, changed datetime ON UPDATE CURRENT_TIMESTAMP")
    if is_in_model:
        users.append_column(sa.Column("changed", sa.DateTime))
    db.run("INSERT INTO users (email, changed) VALUES ('ada', '2020-01-01')")
    url = db.engine.url.set(drivername=f"{dialect if db.engine.dialect.is_mariadb else 'mysql'}+pymysql")
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    assert reencrypt(engine, users.c.email, from_plaintext=True, allowed_triggers=[]) == Reencryption(1, 0, {})
    assert db.run("SELECT year(changed) FROM users") == [(2020,)]


@pytest.mark.parametrize("declared", ["enum", "set"])
@pytest.mark.parametrize("keys", ["id, provider", "provider, id"])
def test_reencrypt_reaches_every_row_of_a_key_that_is_sorted_by_number(db, monkeypatch, declared, keys):
    monkeypatch.setattr(rotation, "PAGE_ROWS", 2)
    providers = ("google", "github", "apple")
    db.run(f"CREATE TABLE users (id int, provider {declared}{providers}, email blob, PRIMARY KEY ({keys}))")
    columns = sa.Column("id", sa.Integer), sa.Column("provider", sa.String(9))
    email = sa.Column("email", db.define().c.email.type)
    sa.Table("users", sa.MetaData(), *columns, email, sa.PrimaryKeyConstraint(*keys.split(", ")))
    rows = [{"id": number, "provider": provider} for number in range(3) for provider in providers]
    db.run("INSERT INTO users VALUES (:id, :provider, 'token')", rows)
    assert reencrypt(db.engine, email, from_plaintext=True) == Reencryption(9, 0, {})
    assert db.run(sa.select(email)) == [("token",)] * 9


def test_no_kind_of_write_stores_a_cut_cell(db):
    users = db.define("users", "varbinary(130)", "ENGINE=MyISAM")  # has no rollback
    wide = db.define("wide", "blob")
    long = FITS + "a"
    db.run(users.insert().values(email=FITS))
    db.run(wide.insert().values(email=long))
    defaulted = db.define(default=long)
    alias = users.alias()
    writes = [
        (users.insert().values(email=long), None),
        (users.insert(), [{"email": ADA}, {"email": long}]),
        (users.insert().values([{"email": ADA}, {"email": long}]), None),
        (users.insert().prefix_with("IGNORE"), {"email": long}),
        (defaulted.insert(), None),
        (users.update().values(email=long), None),
        (users.update().values(email=sa.bindparam("new")), [{"new": ADA}, {"new": long}]),
        (sa.update(alias).values(email=long), None),
        (wide.update().where(wide.c.id == users.c.id).values({users.c.email: long}), None),
        (mysql.insert(users).values(id=1, email=ADA).on_duplicate_key_update(email=long), None),
        (users.insert().from_select(["email"], sa.select(wide.c.email)), None),
        (users.update().values(email=sa.select(wide.c.email).scalar_subquery()), None),
    ]
    for write in writes * 2:  # compiled, then cached
        with pytest.raises(DataError, match=r"users\.email is varbinary\(130\).*MEDIUMBLOB") as caught:
            db.run(*write)
        assert long not in str(caught.value)
    assert db.run(users.select()) == [(1, FITS)]
    db.run(wide.insert().from_select(["email"], sa.select(users.c.email)))


@pytest.mark.parametrize("table", ["users", "columns"])  # The look-up's own SQL has the second name.
def test_a_user_who_may_only_insert_stores_what_fits(db, table):
    users = db.define(table, "varbinary(130)")
    db.run(f"CREATE USER {db.name}@localhost")
    db.run(f"GRANT INSERT ON {db.name}.* TO {db.name}@localhost")
    db.run(f"CREATE DATABASE {db.name}_other")
    db.run(f"CREATE TABLE {db.name}_other.{table} LIKE {table}")
    with sa.create_engine(db.engine.url.set(username=db.name), poolclass=sa.NullPool).begin() as connection:
        connection.execute(users.insert().values(email=FITS))
        with pytest.raises(DataError):
            connection.execute(users.insert().values(email=FITS + "a"))
        with pytest.raises(OperationalError, match="denied"):
            connection.execution_options(schema_translate_map={None: f"{db.name}_other"}).execute(
                users.insert().values(email=FITS)
            )
    assert db.run(users.select()) == [(1, FITS)]


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("charset", ["utf8mb4", "latin1"])
def test_a_connection_that_returns_names_as_bytes_has_every_check(db, driver, charset):
    users = db.define("users", "varbinary(130), geändert datetime ON UPDATE CURRENT_TIMESTAMP")
    db.run("INSERT INTO users (email, geändert) VALUES ('ada', '2020-01-01')")
    db.run("CREATE TRIGGER harmless BEFORE UPDATE ON users FOR EACH ROW SET new.id = new.id")
    options = {"use_unicode": "0", "charset": charset} | ({"binary_prefix": "1"} if "pymysql" in driver else {})
    engine = sa.create_engine(
        db.engine.url.set(drivername=driver).update_query_dict(options), poolclass=sa.NullPool
    )
    with engine.begin() as connection, pytest.raises(DataError):
        connection.execute(users.insert().values(email=FITS + "a"))
    assert reencrypt(engine, users.c.email, from_plaintext=True, allowed_triggers=["harmless"]).rewritten == 1
    assert db.run("SELECT year(geändert) FROM users") == [(2020,)]
    with engine.begin() as connection:
        connection.execute(users.insert().values(email=FITS))
        assert connection.scalars(sa.select(users.c.email).where(users.c.email == FITS)).all() == [FITS]


def test_a_literal_is_written_only_to_a_column_that_holds_every_value(db):
    narrow = db.define("narrow", "varbinary(130)")
    wide = db.define("wide", "mediumblob")
    long = FITS + "a"
    literal = sa.bindparam("new", long, narrow.c.email.type, literal_execute=True)
    for write in [narrow.insert(), narrow.update()] * 2:  # compiled, then cached
        with pytest.raises(DataError, match=r"narrow\.email is varbinary\(130\).*literal_execute") as caught:
            db.run(write.values(email=literal))
        assert long not in str(caught.value)
    db.run(wide.insert().values(email=literal))
    db.run(narrow.insert().values(id=sa.bindparam("id", 1, literal_execute=True), email=FITS))
    assert db.run(wide.select()) + db.run(narrow.select()) == [(1, long), (1, FITS)]


def test_the_orm_stores_no_cut_cell_in_a_translated_schema(db):
    class User:
        pass

    orm.registry().map_imperatively(User, db.define("users", "varbinary(130)"))
    elsewhere = sa.create_engine(db.engine.url.set(database="mysql"), poolclass=sa.NullPool)
    with orm.Session(elsewhere.execution_options(schema_translate_map={None: db.name})) as session:
        session.add(user := User(email=FITS))
        session.commit()
        with pytest.raises(DataError):
            session.execute(sa.update(User).values(email=FITS + "a"))
        user.email += "a"
        with pytest.raises(DataError):
            session.flush()


def test_consecutive_writes_share_a_look_up_until_another_statement_runs(db):
    users = db.define("users", "varbinary(200)")
    statements = []
    sa.event.listen(db.engine, "after_cursor_execute", lambda *facts: statements.append(facts[2].split()[0]))
    with db.engine.begin() as connection:
        for _ in range(3):
            connection.execute(users.insert().values(email=ADA))
        assert statements == ["SHOW", "INSERT", "INSERT", "INSERT"]
        connection.exec_driver_sql("ALTER TABLE users MODIFY email varchar(200) CHARACTER SET latin1")
        with pytest.raises(DataError, match=r"varchar\(200\)"):
            connection.execute(users.insert().values(email=ADA))


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize("options", [{"isolation_level": "AUTOCOMMIT"}, {"connect_args": {"autocommit": True}}])
def test_a_column_that_is_narrowed_under_autocommit_cuts_no_cell(db, monkeypatch, driver, options):
    users = db.define("users", "blob")
    engine = sa.create_engine(db.engine.url.set(drivername=driver), poolclass=sa.NullPool, **options)
    with engine.connect() as connection:
        connection.execute(users.insert().values(email=FITS))
        db.run("ALTER TABLE users MODIFY email varbinary(130)")
        with pytest.raises(DataError, match=r"varbinary\(130\)"):
            connection.execute(users.insert().values(email=FITS + "a"))
    db.run("UPDATE users SET email = 'ada'")
    encrypt_all = cells.Cells.encrypt_all

    def encrypt_while_it_is_narrowed(self, values):
        db.run("ALTER TABLE users MODIFY email varbinary(100)")
        return encrypt_all(self, values)

    monkeypatch.setattr(cells.Cells, "encrypt_all", encrypt_while_it_is_narrowed)
    with pytest.raises(ValueError, match="rolled back"):
        reencrypt(engine, users.c.email, from_plaintext=True)
    assert db.run("SELECT email FROM users") == [(b"ada",)]


def test_a_blob_of_an_earlier_release_refuses_only_the_longest_values(db):
    users = db.define("users", "blob")
    db.run(users.insert().values(email="a" * (65_535 - 109)))
    with pytest.raises(DataError):
        db.run(users.insert().values(email="a" * 65_500))
    assert [len(row.email) for row in db.run(users.select())] == [65_535 - 109]


def test_an_index_of_several_columns_is_unique(db):
    users = db.define("order")
    users.append_column(sa.Column("tenant", sa.Integer))
    sa.Index("ix_pair", users.c.tenant, blind_index(users.c.email), unique=True)
    users.create(db.engine)
    db.run(users.insert(), [{"tenant": 1, "email": ADA}, {"tenant": 2, "email": ADA}, {"tenant": 1, "email": EVE}])
    with pytest.raises(IntegrityError):
        db.run(users.insert().values(tenant=1, email=ADA))


def test_a_user_who_may_only_update_fires_no_trigger(db):
    users = db.define("users", "blob")
    db.run("CREATE TRIGGER on_change BEFORE UPDATE ON users FOR EACH ROW SET new.id = new.id + 1")
    db.run(f"CREATE USER {db.name}@localhost")
    db.run(f"GRANT SELECT, UPDATE ON {db.name}.* TO {db.name}@localhost")
    limited = sa.create_engine(db.engine.url.set(username=db.name), poolclass=sa.NullPool)
    with pytest.raises(ValueError, match=r"on_change|grant this user TRIGGER"):
        reencrypt(limited, users.c.email, allowed_triggers=[])
    db.run("DROP TRIGGER on_change")
    db.run(f"GRANT TRIGGER ON {db.name}.users TO {db.name}@localhost")
    assert reencrypt(limited, users.c.email, allowed_triggers=[]) == Reencryption(0, 0, {})


@pytest.mark.parametrize(
    ("grants", "is_granted"),
    [
        (["GRANT SELECT, UPDATE ON `my_db`.* TO"], False),
        (["GRANT SELECT, UPDATE (`TRIGGER`) ON `my_db`.`users` TO"], False),
        (["GRANT TRIGGER ON `my_db`.`orders` TO", "GRANT TRIGGER ON `other`.* TO"], False),
        (["GRANT TRIGGER ON *.* TO", "REVOKE TRIGGER ON `my_db`.* FROM"], False),
        (["GRANT TRIGGER ON `m%`.* TO", "GRANT UPDATE ON `my_db`.* TO"], False),
        (["GRANT UPDATE, TRIGGER ON `my_db`.`users` TO"], True),
        (["GRANT ALL PRIVILEGES ON `m%`.* TO", "GRANT TRIGGER ON `my\\_db`.* TO"], True),
        (["GRANT EVENT, TRIGGER, CREATE ROLE ON *.* TO", "GRANT BACKUP_ADMIN,BINLOG_ADMIN ON *.* TO"], True),
    ],
)
def test_mysql_shows_triggers_only_with_the_privilege(grants, is_granted):
    lines = ["GRANT USAGE ON *.* TO", *grants, "GRANT `role`@`%` TO"]
    assert grants_trigger([f"{line} `shop`@`%`" for line in lines], "my_db", "users") is is_granted


@pytest.fixture(scope="module")
def guide(kms, tmp_path_factory):
    kms.create_key("users")
    kms.create_key("users-index", algorithm="HMAC_SHA256", allow_older_versions=True)
    model = load_guide("columns.md", kms, tmp_path_factory.mktemp("guide"))["User"]
    upgrade = load_migration("mysql", model)

    def migrate(engine):
        with engine.connect() as connection:
            context = MigrationContext.configure(connection)
            with Operations.context(context), context.begin_transaction(_per_migration=True):
                upgrade()

    return SimpleNamespace(User=model, migrate=migrate)


def fill(db, kind="varchar(100)"):
    if kind.endswith("text") and "MariaDB" not in db.run("SELECT version()")[0][0]:
        pytest.skip("only MariaDB has a unique index on a whole text")
    db.define("users", f"{kind} COLLATE utf8mb4_bin NOT NULL UNIQUE, passport blob")
    db.run("INSERT INTO users (email) VALUES (:email)", [{"email": ADA}, {"email": EVE}])


@pytest.mark.parametrize("kind", ["varchar(100)", "text"])
def test_the_migration_encrypts_a_column(db, guide, kind):
    fill(db, kind)
    for _ in range(2):  # An interrupted migration runs again.
        guide.migrate(db.engine)
    user = guide.User
    assert db.run(sa.select(user.id, user.email).where(user.email.in_([ADA, EVE]))) == [(1, ADA), (2, EVE)]
    assert all(b"example" not in cell for (cell,) in db.run("SELECT email FROM users"))
    with pytest.raises(DBAPIError, match=r"(?i)constraint"):
        db.run("UPDATE users SET email = 'plain' WHERE id = 1")
    for refused in (EVE, None):
        with pytest.raises(IntegrityError):
            db.run(sa.insert(user).values(email=refused))


def test_the_migration_changes_nothing_if_a_value_is_too_long(db, guide):
    fill(db, "mediumtext")
    longest = "è" * 32_768
    db.run("UPDATE users SET email = :email WHERE id = 1", {"email": longest + "a"})
    before = db.run("SHOW CREATE TABLE users")
    with pytest.raises(RuntimeError, match="65,536 bytes"):
        guide.migrate(db.engine)
    assert db.run("SHOW CREATE TABLE users") == before
    db.run("UPDATE users SET email = :email WHERE id = 1", {"email": longest})
    for _ in range(2):
        guide.migrate(db.engine)


def test_the_steps_by_hand_convert_another_character_set(db, guide):
    db.run("CREATE TABLE users (id int PRIMARY KEY, email varchar(100) CHARACTER SET utf16)")
    db.run("INSERT INTO users VALUES (1, 'zoë@example.org')")
    db.run("ALTER TABLE users MODIFY email varchar(100) CHARACTER SET utf8mb4")
    db.run("ALTER TABLE users MODIFY email MEDIUMBLOB")
    assert not reencrypt(db.engine, guide.User.email, from_plaintext=True).remaining
    db.run("CREATE UNIQUE INDEX ix_users_email ON users (email(32))")
    assert db.run(sa.select(guide.User.email)) == [("zoë@example.org",)]


@pytest.mark.parametrize(
    "statement",
    [
        "ALTER TABLE users ADD UNIQUE (email, id)",
        "ALTER TABLE users ADD INDEX (email)",
        "ALTER TABLE users /*M! ADD SYSTEM VERSIONING */ /*!80000 ADD INDEX (email) */",  # only MariaDB has it
        "ALTER TABLE users ADD CHECK (email <> 'root')",
        "ALTER TABLE users ADD domain varchar(100) AS (substring_index(email, '@', -1))",
        "ALTER TABLE users ALTER email SET DEFAULT 'nobody'",
        "ALTER TABLE users MODIFY email varchar(100)",
        "ALTER TABLE users MODIFY email varchar(100) COLLATE latin1_bin",
        "CREATE TRIGGER lowered BEFORE INSERT ON users FOR EACH ROW SET new.email = lower(new.email)",
    ],
)
def test_the_migration_changes_nothing_if_it_would_change_a_constraint(db, guide, statement):
    fill(db)
    db.run(statement)
    before = db.run("SHOW CREATE TABLE users")
    with pytest.raises(RuntimeError, match=r"would see ciphertexts|may ignore case|keep the plaintexts"):
        guide.migrate(db.engine)
    assert db.run("SHOW CREATE TABLE users") == before
