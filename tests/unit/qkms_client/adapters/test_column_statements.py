"""Statements on encrypted columns are refused, or give the same results as on plain tables."""

import traceback
from collections import Counter
from types import FunctionType, SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql, sqlite
from sqlalchemy.exc import ArgumentError, DBAPIError, InvalidRequestError, SAWarning, StatementError
from sqlalchemy.ext.declarative import ConcreteBase

from basics.unique_keys import create_key
from qkms_client import errors as e
from qkms_client.sqlalchemy import EncryptedBytes, EncryptedString, blind_index
from sdk_rigs.column_statements import Lowered, define_models, fill, run

pytestmark = [pytest.mark.node, pytest.mark.slow]

SECRET = "hunter" + "2"
only_postgresql = pytest.mark.parametrize("create_engine", ["postgresql"], indirect=True)
without_mariadb = pytest.mark.parametrize("create_engine", ["sqlite", "postgresql"], indirect=True)
"""For tests that take long, or need what MariaDB lacks, such as FULL JOIN or UPDATE with RETURNING."""


@pytest.fixture(scope="module")
def secret(kms):
    key = create_key(kms, allow_leases=True)
    index_key = create_key(kms, "HMAC_SHA256", allow_older_versions=True)
    return lambda name: EncryptedString(kms, key, index_key=index_key, name=name)


@pytest.fixture
def compare(create_engine, secret):
    """Returns a function that builds a database with plain columns and one with encrypted columns."""

    def build(define=define_models):
        pair = [(create_engine(), define(kind)) for kind in (lambda name: sa.Text(), secret)]
        for engine, models in pair:
            with engine.begin() as connection:
                fill(connection, models)
        return pair

    return build


def execute(engine, models, build):
    """Returns the rows of a statement, or of a function of a session, and changes nothing."""
    with orm.Session(engine) as session:
        session.execute(sa.text("SAVEPOINT s"))
        statement = build(models)
        result = statement(session) if isinstance(statement, FunctionType) else session.execute(statement)
        return sorted(map(repr, result))


def check(pair, *, same=(), refused=()):
    """Each statement is a function of the models. Those that are refused must be valid on plain tables."""
    problems = []
    for build in (*same, *refused):
        expected = execute(*pair[0], build)
        assert expected, f"the statement in line {build.__code__.co_firstlineno} has no rows"
        try:
            outcome = "same" if execute(*pair[1], build) == expected else "wrong"
        except Exception as error:
            is_refusal = isinstance(error, InvalidRequestError) and "is encrypted" in str(error)
            outcome = "refused" if is_refusal else repr(error)
        if outcome != ("same" if build in same else "refused"):
            problems.append(f"line {build.__code__.co_firstlineno}: {outcome}")
    assert not problems, "\n".join(problems)


@without_mariadb
@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")
@pytest.mark.parametrize(
    "seeds",
    [pytest.param(range(200), id="few"), pytest.param(range(200, 3000), id="many", marks=pytest.mark.soak)],
)
def test_generated_statements_are_refused_or_right(compare, seeds):
    plain, encrypted = compare()
    outcomes = Counter()
    for seed in seeds:
        try:
            expected = run(*plain, seed)
        except sa.exc.SQLAlchemyError:  # such as an ambiguous name
            continue
        try:
            assert run(*encrypted, seed) == expected, f"seed {seed}"
            outcomes["same"] += 1
        except InvalidRequestError as error:
            assert "is encrypted" in str(error), f"seed {seed}"  # noqa: PT017
            outcomes["refused"] += 1
        except DBAPIError as error:  # PostgreSQL itself refuses to mix bytea with text
            assert "bytea" in str(error.orig), f"seed {seed}"  # noqa: PT017
    assert min(outcomes["same"], outcomes["refused"]) > len(seeds) / 3


def test_unions_are_followed_to_their_columns(compare):
    def append(*columns):
        return sa.union_all(*(sa.select(each.label("email")) for each in columns)).subquery()

    def search(union):
        return sa.select(sa.func.count()).where(union.c.email == "ada")

    def select_pair(table):
        return sa.select(table.c.id, table.c.email)

    check(
        compare(),
        same=[
            lambda m: search(append(m.User.email, m.archive.c.email)),
            lambda m: sa.select(append(m.User.email, sa.null())),
            lambda m: sa.select(append(m.User.email, sa.literal(None))),
            lambda m: sa.select(sa.func.count(append(m.User.email, m.User.backup).c.email)),
            lambda m: sa.select(m.hierarchies[0][0].id),
            lambda m: sa.select(m.hierarchies[0][1][0].id).where(m.hierarchies[0][1][0].email == "ada"),
            lambda m: sa.select(m.hierarchies[1][0].id).where(m.hierarchies[1][0].email == "ada"),
            lambda m: sa.select(sa.func.count()).select_from(sa.select(m.hierarchies[1][0]).distinct().subquery()),
        ],
        refused=[
            lambda m: search(append(m.User.email, m.User.backup)),
            lambda m: search(append(m.User.email, m.User.city)),
            lambda m: search(append(m.User.city, m.User.email)),
            lambda m: sa.select(append(sa.null(), m.User.email)),
            lambda m: sa.select(append(sa.cast(sa.null(), m.User.email.type), m.User.city)),
            lambda m: sa.select(m.hierarchies[0][0].id).where(m.hierarchies[0][0].email == "ada"),
            lambda m: sa.select(m.hierarchies[0][0]),
            lambda m: select_pair(m.User.__table__).union(select_pair(m.archive)),
        ],
    )


def test_raw_null_boolean_tags_and_ranges(compare):
    def append(m, other):
        return sa.union_all(sa.select(m.User.id, m.User.email), sa.select(m.User.id, other))

    def tag(m, *tags):
        pairs = zip((m.User.__table__, m.archive), tags, strict=True)
        return sa.union(*(sa.select(table.c.id, table.c.email, each.label("tag")) for table, each in pairs))

    def group(m, condition):
        columns = m.Order.user_id, m.User.email
        return sa.select(*columns).select_from(orm.outerjoin(m.User, m.Order)).where(condition).group_by(*columns)

    check(
        compare(),
        same=[
            lambda m: append(m, sa.literal_column("NULL")),
            lambda m: append(m, sa.literal_column("null").label("email")),
            lambda m: append(m, sa.text("NULL")),
            lambda m: tag(m, sa.true(), sa.false()),
            lambda m: tag(m, sa.literal(True), sa.literal(False)),
            lambda m: tag(m, sa.literal_column("TRUE"), sa.literal_column("FALSE")),
            lambda m: group(m, m.Order.id.between(1, 99)),
            lambda m: group(m, ~m.Order.id.between(98, 99)),
        ],
        refused=[
            lambda m: append(m, sa.literal_column("'NULL'")),
            lambda m: tag(m, sa.literal(True), sa.literal(True)),
            lambda m: tag(m, sa.true(), sa.literal(True)),
            lambda m: tag(m, sa.literal(True), sa.literal_column("'t'")),
            lambda m: group(m, m.User.id.between(1, 99)),
            lambda m: group(m, m.Order.id.between(1, 99) | m.Order.id.is_(None)),
        ],
    )


def test_only_the_key_of_its_own_row_identifies_a_value(compare):
    def group(*columns, source=None):
        query = sa.select(*columns, sa.func.count()).group_by(*columns)
        return query if source is None else query.select_from(source)

    def group_bosses(m, pick):
        boss = orm.aliased(m.User)
        return group(*pick(m.User, boss), source=orm.join(m.User, boss, m.User.boss_id == boss.id))

    def walk_tree(m):
        user = m.User.__table__.c
        top = (
            sa.select(user.id, user.id.label("root"), user.email).where(user.boss_id.is_(None)).cte(recursive=True)
        )
        return sa.select(top.union(sa.select(user.id, top.c.root, user.email).where(user.boss_id == top.c.id)))

    check(
        compare(),
        same=[
            lambda m: group_bosses(m, lambda user, boss: (user.boss_id, boss.email)),
            lambda m: group(m.Order.user_id, m.User.email, source=orm.join(m.Order, m.User)),
            lambda m: group(m.Order.user_id, m.User.email, source=orm.outerjoin(m.Order, m.User)),
            lambda m: group(m.Order.user_id, m.User.email).where(m.Order.user_id == m.User.id),
            lambda m: sa.select(m.User.id).order_by("boss_id", "id", "email").limit(5),
            lambda m: sa.select(sa.func.count().over(partition_by=["email", "id"])).select_from(m.User),
            walk_tree,
        ],
        refused=[
            lambda m: group(m.User.boss_id, m.User.email),
            lambda m: group_bosses(m, lambda user, boss: (boss.id, user.email)),
            lambda m: group(m.Order.user_id, m.User.email, source=orm.outerjoin(m.User, m.Order)),
            lambda m: group(m.Order.user_id, m.User.email).where(m.Order.city == m.User.city),
            lambda m: sa.select(m.User.boss_id, m.User.email).distinct(),
        ],
    )


def read(build):
    """Turns a function of the models and a session, which returns a query, into a statement for `check`."""

    def describe(value):
        if isinstance(value, orm.DeclarativeBase):
            return value.id, value.email, sorted(each.id for each in getattr(value, "orders", ()))
        return tuple(map(describe, value)) if isinstance(value, sa.Row) else value

    def bind(m):
        return lambda session: map(describe, build(m, session.query))

    bind.__code__ = bind.__code__.replace(co_firstlineno=build.__code__.co_firstlineno)
    return bind


@without_mariadb
def test_keys_carry_through_nested_queries(compare):
    def twice(query, method="union"):
        return getattr(query, method)(query)

    def load_all(m, **options):
        return orm.with_polymorphic(m.Person, [m.Worker], **options)

    def group(query, entity):
        return query(entity, sa.func.count()).group_by(entity)

    def alias_raw(m):
        raw = sa.text("SELECT id, email FROM users").columns(m.User.id, m.User.email)
        return raw.subquery()

    def append(query, first, second):
        return query(*first).union_all(query(*second))

    same = [
        lambda m, query: twice(query(m.User)).union(query(m.User)),
        lambda m, query: twice(twice(query(m.User))).intersect(query(m.User)),
        lambda m, query: twice(query(m.User)).distinct(),
        lambda m, query: twice(query(m.User)).except_(query(m.User).filter_by(id=2)),
        lambda m, query: twice(query(m.User), "union_all").distinct(),
        lambda m, query: twice(query(m.User)).join(m.User.orders).group_by(m.User),
        lambda m, query: twice(query(m.User, m.Order.id).join(m.User.orders)).distinct(),
        lambda m, query: query(orm.aliased(m.Worker)).distinct(),
        lambda m, query: group(query, orm.aliased(m.Worker)),
        lambda m, query: query(load_all(m, aliased=True)).distinct(),
        lambda m, query: twice(query(load_all(m, aliased=True))).distinct(),
        lambda m, query: twice(query(m.Worker)).union(query(m.Worker)),
        lambda m, query: [twice(query(m.hierarchies[1][0])).distinct().count()],
        lambda m, query: query(alias_raw(m)).distinct(),
        lambda m, query: (
            query(m.Order.user_id, m.User.email)
            .select_from(m.User)
            .outerjoin(m.User.orders)
            .filter(m.Order.city == "ada")
            .distinct()
        ),
        lambda m, query: (
            query(m.Order.user_id, m.User.email)
            .outerjoin(m.Order.user, full=True)
            .filter(m.Order.id > 2)
            .distinct()
        ),
        lambda m, query: (
            query(m.Order.user_id, m.User.email)
            .join(m.Order.user)
            .filter(m.User.id == 3)
            .union(query(m.User.id, m.User.email))
        ),
    ]
    refused = [
        lambda m, query: twice(query(m.User.boss_id, m.User.email), "union_all").distinct(),
        lambda m, query: append(query, (m.User.id, m.User.email), (m.User.boss_id, m.User.email)).distinct(),
        lambda m, query: append(query, (m.User.id, m.User.email), (m.archive.c.id, m.archive.c.email)).distinct(),
        lambda m, query: append(query, (m.User.id, m.User.email), (m.User.id, m.User.backup)),
        lambda m, query: [append(query, [m.User.email], [m.User.backup]).filter(m.User.email == "ada").count()],
        lambda m, query: query((each := load_all(m, aliased=True)).Worker.id, each.email).distinct(),
        lambda m, query: query(alias_raw(m).c.email).distinct(),
        lambda m, query: (
            query(m.Order.user_id, m.User.email)
            .outerjoin(m.Order.user, full=True)
            .filter(m.User.id > 2, m.Order.id.not_in([]))
            .distinct()
        ),
    ]
    check(compare(), same=list(map(read, same)), refused=list(map(read, refused)))


def test_parameters_tell_branches_apart_only_while_they_differ(compare):
    def unite(m, first, second):
        user = m.User.__table__.c
        old = m.archive.c
        return sa.union(
            sa.select(sa.literal(first), user.id, user.email), sa.select(sa.literal(second), old.id, old.email)
        )

    pair = compare()
    for _ in range(2):  # the second time, all statements are cached
        check(
            pair,
            same=[lambda m: unite(m, "live", "old"), lambda m: unite(m, 1, 2)],
            refused=[lambda m: unite(m, "old", "old"), lambda m: unite(m, 2, 2)],
        )


@pytest.mark.parametrize("loader", [orm.joinedload, orm.subqueryload, orm.selectinload])
def test_everyday_queries_are_allowed(compare, loader):
    def load(m, query):
        return query.options(loader(m.User.orders)).order_by(m.User.id).limit(5)

    def unite(m, query):
        return query(m.User).filter_by(email="ada").union(query(m.User).join(m.User.orders))

    def walk(m, query):
        top = query(m.User).filter_by(boss_id=None).cte(recursive=True)
        parent, child = orm.aliased(top), orm.aliased(m.User)
        return orm.aliased(m.User, top.union(query(child).filter(child.boss_id == parent.c.id)))

    def alias(m, source):
        return orm.aliased(m.User, source)

    same = [
        lambda m, query: load(m, query(m.User).join(m.User.orders).distinct()),
        lambda m, query: load(m, query(m.User).join(m.User.orders).group_by(m.User)),
        lambda m, query: load(m, unite(m, query)),
        lambda m, query: load(m, unite(m, query).distinct()),
        lambda m, query: load(m, unite(m, query).union(unite(m, query))),
        lambda m, query: [each.user for each in query(m.Order).options(loader(m.Order.user)).distinct()],
        lambda m, query: [unite(m, query).distinct().count(), query(query(m.User).distinct().exists()).scalar()],
        lambda m, query: query(m.User).from_statement(sa.union(sa.select(m.User), sa.select(m.User))),
        lambda m, query: query(m.User).from_statement(unite(m, query).distinct().statement),
        lambda m, query: query(each := walk(m, query)).options(loader(each.orders)).distinct(),
        lambda m, query: query(alias(m, unite(m, query).cte())).distinct(),
        lambda m, query: query(alias(m, unite(m, query).subquery())).union(query(m.User)),
        lambda m, query: query(m.User, boss := orm.aliased(m.User)).filter(m.User.boss_id == boss.id).distinct(),
        lambda m, query: query(m.User).filter(m.User.orders.any(m.Order.user.has(email="ada"))).distinct(),
        lambda m, query: unite(m, query).filter(m.User.orders.any()).distinct(),
        lambda m, query: query(m.Order.id).filter(m.Order.email == "ada").distinct(),
        lambda m, query: query(m.User).filter(m.User.cities.contains("ada")).distinct(),
    ]
    check(compare(), same=list(map(read, same)))


@without_mariadb
def test_names_are_resolved(compare):
    def count(m):
        return sa.select(sa.func.count()).select_from(m.User)

    check(
        compare(),
        same=[
            lambda m: sa.select(m.User.city.label("email")).order_by("email").limit(20),
            lambda m: sa.select(m.User.email.label("city")).order_by(m.User.city, m.User.id).limit(5),
            lambda m: count(m).where(sa.column("email").is_(None)),
            lambda m: count(m).where(sa.text("email IS NULL")),
        ],
        refused=[
            lambda m: sa.select(m.User.id).order_by("email"),
            lambda m: sa.select(m.User.id).order_by(sa.desc("email")),
            lambda m: sa.select(m.User.id).order_by(sa.text("users.email DESC")),
            lambda m: sa.select(m.User.id, m.User.email).order_by(sa.literal_column("2")),
            lambda m: count(m).group_by("email"),
            lambda m: count(m).where(sa.column("email") == "ada"),
            lambda m: count(m).where(sa.type_coerce(m.User.email, sa.Text) == "ada"),
            lambda m: count(m).where(Lowered(m.User.email) == "ada"),
            lambda m: sa.select(Lowered(m.User.email)).select_from(m.User),
            lambda m: sa.select(sa.func.rank().over(partition_by="email")).select_from(m.User),
            lambda m: sa.select(sa.select(m.Order.id).join(m.Order.user).order_by("email").limit(3).subquery()),
        ],
    )


@without_mariadb
def test_writes_and_raw_sql(compare):
    def upsert(m, **options):
        def run_upsert(session):
            insert = (sqlite if session.bind.name == "sqlite" else postgresql).insert(m.archive)
            insert = insert.values(id=1, email="new")
            changes = {name: build(insert.excluded) for name, build in options.items()}
            statement = insert.on_conflict_do_update(index_elements=["id"], set_=changes)
            return session.execute(statement.returning(m.archive))

        return run_upsert

    def update(m, **values):
        return m.archive.update().values(**values).returning(m.archive)

    def read_raw(m):
        return sa.text("SELECT id, email FROM users").columns(m.User.id, m.User.email)

    def select_in_lambda(m):
        table = m.archive
        return sa.lambda_stmt(lambda: sa.select(table).where(table.c.email.is_not(None)))

    shared = sa.bindparam("shared", "ada")
    check(
        compare(),
        same=[
            read_raw,
            lambda m: sa.select((raw := read_raw(m).subquery()).c.id).where(raw.c.email == "ada"),
            lambda m: (
                lambda session: [
                    each.email
                    for each in session.scalars(sa.select(m.User).from_statement(sa.text("SELECT * FROM users")))
                ]
            ),
            lambda m: update(m, email=m.User.email).where(m.User.id == m.archive.c.id + 1),
            lambda m: update(m, email=sa.select(m.User.email).where(m.User.id == 3).scalar_subquery()),
            lambda m: upsert(m, email=lambda new: new.email),
            lambda m: sa.delete(m.archive).where(m.archive.c.email == "ada").returning(m.archive.c.email),
            select_in_lambda,
            lambda m: sa.select(m.variants).where(m.variants.c.email.is_not(None)),
            lambda m: m.variants.insert().values(id=99, email="new").returning(m.variants),
        ],
        refused=[
            lambda m: upsert(m, city=lambda new: new.email),
            lambda m: update(m, email=shared, city=shared),
            lambda m: update(m, email=shared).where(m.archive.c.city == shared),
            lambda m: sa.delete(m.archive).returning(sa.func.lower(m.archive.c.email)),
            lambda m: sa.select(read_raw(m).subquery().c.id).order_by("email"),
            lambda m: sa.select(m.variants).where(m.variants.c.email == "ada"),
            lambda m: m.variants.update().values(email=sa.func.lower("A")).returning(m.variants),
        ],
    )


def define_hierarchies(secret):
    class Base(orm.DeclarativeBase):
        pass

    class Person(Base):
        __tablename__ = "people"
        id = sa.Column(sa.Integer, primary_key=True)
        email = sa.Column(secret(None))
        label = orm.column_property(email.is_(None))

    class Worker(Person):
        __tablename__ = "workers"
        id = sa.Column(sa.ForeignKey(Person.id), primary_key=True)
        backup = orm.deferred(sa.Column(secret(None)))

    class Party(ConcreteBase, Base):
        __tablename__ = "parties"
        __mapper_args__ = {"polymorphic_identity": "party", "concrete": True}
        id = sa.Column(sa.Integer, primary_key=True)
        email = sa.Column(secret(None))

    class Firm(Party):
        __tablename__ = "firms"
        __mapper_args__ = {"polymorphic_identity": "firm", "concrete": True}
        id = sa.Column(sa.Integer, primary_key=True)
        email = sa.Column(secret(None))
        backup = sa.Column(secret(None))

    Base.registry.configure()
    return SimpleNamespace(metadata=Base.metadata, Person=Person, Worker=Worker, Party=Party, Firm=Firm)


def test_inheritance_and_sessions(compare):
    def load(build):
        return lambda m: lambda session: [(each.id, each.email) for each in build(m, session)]

    def edit(m, session):
        session.add_all(m.Worker(id=number, email="new", backup="new") for number in (98, 99))
        session.merge(m.Worker(id=1, email="merged", backup="merged"))
        session.delete(session.get(m.Worker, 2))
        session.flush()
        session.expire_all()
        return [each for each in session.query(m.Worker) if each.backup != "ada"]

    def search_union(m):
        union = m.Party.__mapper__.selectable
        return sa.select(union.c.id, union.c.backup).where(union.c.backup == "ada")

    check(
        compare(define_hierarchies),
        same=[
            load(edit),
            load(lambda m, session: session.query(m.Worker).distinct()),
            load(
                lambda m, session: session.query(m.Worker).options(orm.undefer("*")).group_by(m.Worker, m.Person)
            ),
            load(
                lambda m, session: session.query(orm.with_polymorphic(m.Person, [m.Worker], flat=True)).distinct()
            ),
            load(lambda m, session: session.query(m.Person).filter_by(email="ada").union(session.query(m.Person))),
            load(
                lambda m, session: (
                    session.query(m.Worker).filter_by(backup="ada").with_for_update(of=m.Worker.backup)
                )
            ),
            load(lambda m, session: session.query(m.Firm).filter_by(email="ada")),
            lambda m: lambda session: [session.query(m.Worker).filter_by(email="ada").distinct().count()],
            lambda m: sa.select(m.Worker.id, m.Worker.email, m.Worker.backup).distinct(),
            lambda m: sa.select(orm.Bundle("pair", m.Person.id, m.Person.email)),
            search_union,
        ],
        refused=[
            lambda m: sa.select(m.Party.id).where(m.Party.email == "ada"),
            lambda m: sa.select(sa.select(m.Party.email).subquery()),
        ],
    )


@only_postgresql
def test_constructs_of_postgresql(compare):
    def distinct_on(query, *columns):
        is_modern = hasattr(postgresql, "distinct_on")
        return query.ext(postgresql.distinct_on(*columns)) if is_modern else query.distinct(*columns)

    def count_values(m):
        columns = sa.column("id", sa.Integer), sa.column("email", m.archive.c.email.type)
        new = sa.values(*columns, name="new").data([(1, "a"), (2, "b")])
        return sa.select(sa.func.count(new.c.email))

    def move(m):
        moved = m.archive.delete().returning((m.archive.c.id + 100).label("id"), m.archive.c.email).cte()
        return sa.insert(m.User).from_select(["id", "email"], sa.select(moved)).returning(m.User.email)

    def join_lateral(m):
        user = sa.select(m.User.id, m.User.email).where(m.User.id == m.Order.user_id).lateral()
        return (
            sa.select(user).select_from(sa.join(m.Order, user, sa.true())).where(user.c.email != "ada").distinct()
        )

    def select_distinct_lateral(m, key):
        user = sa.select(m.User.email).where(m.User.id == m.Order.user_id).lateral()
        return sa.select(key, user.c.email).select_from(sa.outerjoin(m.Order, user, sa.true())).distinct()

    check(
        compare(),
        same=[
            lambda m: select_distinct_lateral(m, m.Order.user_id),
            count_values,
            move,
            join_lateral,
            lambda m: distinct_on(sa.select(m.User.email), m.User.city).order_by(m.User.city, m.User.id),
            lambda m: distinct_on(sa.select(m.User.id), "email", "id"),
            lambda m: sa.select(sa.tablesample(m.archive, 100)).distinct(),
            lambda m: sa.select(sa.func.count(m.User.email).filter(m.User.email != "ada")),
            lambda m: sa.select(m.User.email).where(m.User.id == sa.func.generate_series(1, 2).column_valued()),
        ],
        refused=[
            lambda m: select_distinct_lateral(m, m.Order.city),
            lambda m: distinct_on(sa.select(m.User.id), m.User.email),
            lambda m: distinct_on(sa.select(m.User.id), "email"),
            lambda m: sa.select(sa.func.array_agg(postgresql.aggregate_order_by(m.User.id, m.User.email))),
            lambda m: sa.select(sa.func.mode().within_group(m.User.email)),
            lambda m: sa.select(sa.func.row_to_json(m.archive.table_valued())),
            lambda m: sa.select(m.User.id).group_by(m.User.email, sa.func.rollup(m.User.id)),
            lambda m: sa.select(m.User.id).where(
                sa.literal("ada") == sa.any_(sa.select(m.archive.c.email).scalar_subquery())
            ),
        ],
    )


@only_postgresql
def test_array_can_be_stored_but_not_searched(create_engine, secret):
    pair = []
    for kind in (sa.Text(), secret("t.emails")):
        engine = create_engine()
        column = sa.Column("emails", postgresql.ARRAY(kind))
        table = sa.Table("t", sa.MetaData(), sa.Column("id", sa.Integer, primary_key=True), column)
        with engine.begin() as connection:
            table.create(connection)
            connection.execute(
                table.insert(), [{"emails": each} for each in (["a", "b"], ["a", "b"], ["b"], None)]
            )
        pair.append((engine, table))
    check(
        pair,
        same=[
            lambda t: sa.select(t).where(t.c.emails.is_not(None)),
            lambda t: sa.select(t.c.emails[2], t.c.emails[1:1], sa.func.cardinality(t.c.emails)),
            lambda t: sa.select(t.c.id).where(t.c.emails[1] == "a"),
            lambda t: t.update().values(emails=["c"]).returning(t),
        ],
        refused=[
            lambda t: sa.select(t.c.id).where(t.c.emails == ["b"]),
            lambda t: sa.select(t.c.id).where(t.c.emails.contains(["a"])),
            lambda t: sa.select(t.c.id).where(sa.literal("a") == sa.any_(t.c.emails)),
            lambda t: sa.select(t.c.emails).distinct(),
            lambda t: sa.select(sa.func.unnest(t.c.emails)),
            lambda t: t.update().values(emails=postgresql.array(["c"])).returning(t),
            lambda t: t.update().values({t.c.emails[1]: sa.literal("c")}).returning(t),
        ],
    )


class Chosen(sa.TypeDecorator):
    impl = sa.LargeBinary
    cache_ok = False

    def __init__(self, inner):
        super().__init__()
        self.inner = inner

    def load_dialect_impl(self, dialect):
        return self.inner


@only_postgresql
@pytest.mark.parametrize("name", [None, "t.v"])
@pytest.mark.parametrize("wrap", [sa.ARRAY, lambda kind: sa.Text().with_variant(kind, "postgresql"), Chosen])
def test_errors_of_nested_types_show_no_plaintext(engine, kms, wrap, name):
    table = sa.Table("t", sa.MetaData(), sa.Column("v", wrap(EncryptedString(kms, "missing", name=name))))
    value = [SECRET] if wrap is sa.ARRAY else SECRET
    for statement in (
        table.insert().values(v=value),
        table.select().where(table.c.v == value),
        table.select().where(table.c.v == sa.bindparam("v", value, literal_execute=True)),
        table.select().where(sa.func.f(table.c.v) == SECRET).limit(sa.bindparam("missing")),
    ):
        with (
            engine.connect() as connection,
            pytest.raises((StatementError, InvalidRequestError, e.QkmsError)) as caught,
        ):
            connection.execute(statement)
        assert not isinstance(caught.value, DBAPIError)
        assert SECRET not in "".join([*traceback.format_exception(caught.value), repr(caught.value)])


def test_failure_to_render_a_literal_shows_no_plaintext(kms):
    kind = EncryptedString(kms, "missing", name="t.v")
    for each in (kind, sa.Text().with_variant(kind, "sqlite")):
        insert = sa.table("t", sa.column("v", each)).insert().values(v=SECRET)
        with pytest.raises(e.KeyNotFound) as caught:
            insert.compile(dialect=sqlite.dialect(), compile_kwargs={"literal_binds": True})
        assert SECRET not in "".join(traceback.format_exception(caught.value))


def test_variant_for_another_database_is_left_alone(secret):
    table = sa.Table("t", sa.MetaData(), sa.Column("v", sa.Text().with_variant(secret("t.v"), "postgresql")))
    with sa.create_engine("sqlite://", poolclass=sa.NullPool).connect() as connection:
        table.create(connection)
        connection.execute(table.insert().values(v="A"))
        assert connection.scalar(sa.select(sa.func.lower(table.c.v)).order_by("v")) == "a"


def test_definitions_that_would_not_hold_are_refused(kms, secret):
    def define(kind, *items, **options):
        column = sa.Column("v", kind, **options)
        return sa.Table("t", sa.MetaData(), column, *(build(column) for build in items))

    for build in (
        lambda: define(sa.ARRAY(secret("t.v")), unique=True),
        lambda: define(sa.Text().with_variant(secret("t.v"), "sqlite"), primary_key=True),
        lambda: define(sa.Text().with_variant(secret("t.v"), "sqlite"), server_default="a"),
        lambda: define(secret(None), lambda v: sa.CheckConstraint(sa.func.length(v) > 3)),
        lambda: define(secret(None), lambda v: sa.Column("w", sa.Text, sa.Computed(sa.func.lower(v)))),
        lambda: define(EncryptedString(kms, "key"), lambda v: sa.Index("ix", blind_index(v), unique=True)),
    ):
        with pytest.raises(ArgumentError, match="is encrypted"):
            build()
    define(secret(None), lambda v: sa.CheckConstraint(v.is_not(None)))
    with pytest.warns(SAWarning, match="with_variant"):
        define(secret(None).with_variant(sa.Text(), "sqlite"))


def test_cells_are_read_and_copied_only_on_request(engine, kms):
    kind = EncryptedBytes(kms, create_key(kms))
    table = sa.Table("t", sa.MetaData(), sa.Column("v", kind), sa.Column("raw", sa.LargeBinary))
    with engine.connect() as connection:
        table.create(connection)
        connection.execute(table.insert().values(v=b"v"))
        with pytest.raises(InvalidRequestError, match="would get its ciphertext"):
            connection.execute(table.update().values(raw=table.c.v))
        connection.execute(table.update().values(raw=sa.cast(table.c.v, sa.LargeBinary)))
        copied = sa.select(sa.func.length(table.c.raw), sa.type_coerce(table.c.raw, table.c.v.type))
        assert connection.execute(copied).all() == [(78, b"v")]
