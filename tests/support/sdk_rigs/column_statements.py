"""Generates statements that run both on tables with encrypted columns and on plain tables with the same rows.

A seed gives the same statement for both. Every statement has one right result: its order is total or is ignored.
"""

from dataclasses import dataclass
from random import Random
from types import SimpleNamespace

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.dialects import postgresql
from sqlalchemy.ext.associationproxy import association_proxy
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.ext.declarative import AbstractConcreteBase

WORDS = ["ada", "bob", "cy", "dee"]


class Lowered(sa.ColumnElement):
    """An application's own construct, which the compiler does not see."""

    inherit_cache = False
    type = sa.Text()

    def __init__(self, operand):
        self.operand = operand.expression


@compiles(Lowered)
def render_lowered(element, compiler, **options):
    return f"lower({compiler.process(element.operand, **options)})"


def define_models(secret):
    """`secret(name)` returns the type of the columns that may be encrypted."""

    class Base(orm.DeclarativeBase):
        pass

    class User(Base):
        __tablename__ = "users"
        id = sa.Column(sa.Integer, primary_key=True, autoincrement=False)
        boss_id = sa.Column(sa.ForeignKey("users.id"))
        city = sa.Column(sa.Text)
        email = sa.Column(secret(None))
        backup = sa.Column(secret(None))
        orders = orm.relationship("Order", viewonly=True)
        cities = association_proxy("orders", "city")

    class Order(Base):
        __tablename__ = "orders"
        id = sa.Column(sa.Integer, primary_key=True)
        user_id = sa.Column(sa.ForeignKey("users.id"))
        city = sa.Column(sa.Text)
        user = orm.relationship(User, viewonly=True)
        email = association_proxy("user", "email")

    class Person(Base):
        __tablename__ = "people"
        id = sa.Column(sa.Integer, primary_key=True)
        boss_id = sa.Column(sa.Integer)
        city = sa.Column(sa.Text)
        email = sa.Column(secret(None))

    class Worker(Person):
        __tablename__ = "workers"
        id = sa.Column(sa.ForeignKey(Person.id), primary_key=True)
        backup = sa.Column(secret(None))

    def define_table(name, kind):
        key = sa.Column("id", sa.Integer, primary_key=True, autoincrement=False)
        return sa.Table(name, Base.metadata, key, sa.Column("city", sa.Text), sa.Column("email", kind))

    def define_hierarchy(name, shared):
        base = type(name, (AbstractConcreteBase, Base), {})
        children = []
        for child in (f"{name}_a", f"{name}_b"):
            mapping = {"polymorphic_identity": child, "concrete": True}
            table = define_table(child, secret(shared))
            children.append(type(child, (base,), {"__table__": table, "__mapper_args__": mapping}))
        return base, children

    hierarchies = [define_hierarchy("apart", None), define_hierarchy("alike", "alike.email")]
    variant = sa.Text().with_variant(secret("variants.email"), "sqlite", "postgresql")
    tables = [define_table("archive", secret("users.email")), define_table("variants", variant)]
    Base.registry.configure()
    return SimpleNamespace(
        metadata=Base.metadata,
        User=User,
        Order=Order,
        Person=Person,
        Worker=Worker,
        hierarchies=hierarchies,
        archive=tables[0],
        variants=tables[1],
    )


def fill(connection, models):
    """Few different values, so that a comparison of ciphertexts shows in the result."""
    random = Random(0)
    models.metadata.create_all(connection)
    for table in models.metadata.sorted_tables:
        rows = []
        for number in range(1, 17 if table.name == "workers" else 25):
            row = {name: random.choice([*WORDS, None]) for name in ("city", "email", "backup")}
            row |= {"id": number, "boss_id": random.choice([None, *range(1, min(number, 4))])}
            row["user_id"] = random.choice([None, None, *range(1, 13)])
            rows.append({name: row[name] for name in table.c.keys()})  # noqa: SIM118
        connection.execute(table.insert(), rows)


@dataclass
class Source:
    """A FROM clause. `row` identifies its rows; `numbers` and `texts` are its columns."""

    clause: object
    row: list
    numbers: list
    texts: list

    def select(self, *columns):
        return sa.select(*columns).select_from(self.clause)


class Generator:
    def __init__(self, seed, models, dialect):
        self.random = Random(seed)
        self.pick = self.random.choice
        self.models = models
        self.is_postgres = dialect == "postgresql"

    def build(self):
        """Returns a statement, and whether the order of its rows counts."""
        shapes = [self.filter, self.order, self.group, self.distinct, self.window, self.combine, self.nest]
        shapes += [self.load, self.write, self.chain, self.chain, *[self.distinct_on] * self.is_postgres]
        shape = self.pick(shapes)
        return shape(self.source()), shape in (self.order, self.load)

    def source(self, depth=2):
        kinds = [self.users, self.users, self.join, self.join, self.other, self.inherit]
        if depth and self.random.random() < 0.45:
            return self.pick([self.derive, self.derive, self.append, self.append, self.recurse])(depth - 1)
        return self.pick(kinds)()

    def users(self):
        user = self.models.User
        clause = self.pick([user, orm.aliased(user), user.__table__, user.__table__.alias()])
        c = getattr(clause, "c", clause)
        return Source(clause, [c.id], [c.id, c.id, c.boss_id], [c.email, c.email, c.backup, c.city])

    def other(self):
        clause = self.pick(
            [self.models.archive, self.models.variants, *(base for base, _ in self.models.hierarchies)]
        )
        c = getattr(clause, "c", clause)
        row = [c.id, c.type] if hasattr(c, "type") else [c.id]
        return Source(clause, row, [c.id], [c.email, c.email, c.city, *row[1:]])

    def pick_heir(self):
        """Returns an entity with joined inheritance, and its part that has the columns of the subclass."""
        options = self.pick([{}, {"aliased": True}, {"flat": True}])
        if self.random.random() < 0.5:
            entity = orm.with_polymorphic(self.models.Person, [self.models.Worker], **options)
            return entity, entity.Worker
        entity = orm.aliased(self.models.Worker, flat="flat" in options) if options else self.models.Worker
        return entity, entity

    def inherit(self):
        entity, worker = self.pick_heir()
        numbers = [entity.id, worker.id, entity.boss_id]
        return Source(entity, [entity.id], numbers, [entity.email, entity.email, worker.backup, entity.city])

    def join(self):
        user = self.models.User.__table__
        other = self.pick([self.models.Order.__table__, user.alias()])
        key = other.c.get("user_id", other.c.get("boss_id"))
        on = self.pick(
            [key == user.c.id] * 4 + [other.c.id == user.c.id, other.c.city == user.c.city, key < user.c.id]
        )
        if self.random.random() < 0.2:
            on = self.pick([sa.and_, sa.or_])(on, user.c.city == "ada")
        sides = self.random.sample([user, other], 2)
        clause = sa.join(*sides, on, **self.pick([{}, {}, {"isouter": True}, {"isouter": True}, {"full": True}]))
        texts = [user.c.email, user.c.email, other.c.get("email", other.c.city), user.c.city]
        return Source(clause, [user.c.id, other.c.id], [user.c.id, other.c.id, key, key], texts)

    def derive(self, depth):
        inner = self.source(depth)
        row = [each.label(f"row{number}") for number, each in enumerate(inner.row)]
        return self.wrap(self.project(inner, row).where(self.condition(inner, harmless=True)), row)

    def append(self, depth):
        branches = []
        first = self.source(depth)
        for number, inner in enumerate([first, self.pick([first, self.source(depth)])]):
            position = sa.func.row_number().over(order_by=inner.row)
            row = [
                self.pick([sa.literal_column(str(number)), sa.literal(number)]).label("row0"),
                position.label("row1"),
            ]
            branches.append(self.project(inner, row))
        return self.wrap(sa.union_all(*branches), row)

    def recurse(self, depth):
        user = self.models.User.__table__.c
        top = sa.select(user.id.label("row0"), user.id, user.email, user.city).where(user.boss_id.is_(None))
        top = top.cte(recursive=True)
        step = sa.select(
            user.id, self.pick([user.id, top.c.id]), self.pick([user.email, top.c.email, user.backup])
        )
        step = step.add_columns(user.city).where(user.boss_id == top.c.row0)
        tree = self.pick([top.union_all, top.union])(step)
        return Source(tree, [tree.c.row0], [tree.c.id], [tree.c.email, tree.c.city])

    def project(self, inner, row):
        email = self.pick([inner.texts[0]] * 4 + [*inner.texts, sa.cast(sa.null(), inner.texts[0].type)])
        city = inner.texts[-1] if self.random.random() < 0.9 else inner.texts[0]
        return inner.select(*row, self.pick(inner.numbers).label("id"), email.label("email"), city.label("city"))

    def wrap(self, query, row):
        clause = self.pick([query.subquery, query.cte, lambda: query.cte().alias()])()
        c = clause.c
        return Source(clause, [c[each.name] for each in row], [c.id], [c.email, c.email, c.city])

    def terms(self, source):
        pool = source.numbers + source.texts + source.row
        chosen = [self.pick(pool) for _ in range(self.pick([1, 2, 2, 3]))]
        return list({id(each): each for each in chosen}.values())

    def spell(self, column, selected=None):
        """Returns one of the ways to name a column in ORDER BY and its like. Adds its output to `selected`."""
        label = column.label(self.pick([f"x{len(selected or ())}"] * 4 + ["email", "city"]))
        ways = [(column, column)] * 3 + [(column, column.key), (column, sa.column(column.key))]
        ways += [(column, sa.literal_column(column.key)), (column, sa.type_coerce(column, column.type))]
        if selected is not None:
            ways += [(label, label), (label, label.name), (column, sa.text(str(len(selected) + 1)))]
        output, reference = self.pick(ways)
        if selected is not None:
            selected.append(output)
        return reference

    def value(self, source):
        text, word = self.pick(source.texts), self.pick(WORDS)
        return self.pick(
            [lambda: text] * 10
            + [
                lambda: sa.func.lower(text),
                lambda: Lowered(text),
                lambda: sa.func.coalesce(text, word),
                lambda: sa.cast(text, sa.Text),
                lambda: sa.type_coerce(text, sa.Text),
                lambda: sa.case((source.numbers[0] > 3, text)),
                lambda: sa.column(text.key),
                lambda: sa.literal(word) + text,
                lambda: text.label(None),
            ]
        )()

    def condition(self, source, *, harmless=False):
        text = self.value(source)
        word = self.pick(WORDS)
        number = self.pick(source.numbers)
        safe = [lambda: number > 2, lambda: number != 5, lambda: self.pick(source.texts).is_not(None), sa.true]
        risky = [
            lambda: text == word,
            lambda: text == word,
            lambda: text != word,
            lambda: text.in_([word, "dee"]),
            lambda: text.not_in([word]),
            lambda: text.is_(None),
            lambda: ~self.condition(source) | (number == 1),
            lambda: text == self.pick(source.texts),
            lambda: sa.literal(word) == text,
            lambda: sa.tuple_(number, text).in_([(1, word), (2, "ada"), (3, "bob")]),
            lambda: sa.case({word: 1}, value=text, else_=0) == 1,
            lambda: text > word,
        ]
        return self.pick(safe if harmless else risky)()

    def filter(self, source):
        return source.select(*source.row, self.value(source)).where(self.condition(source))

    def order(self, source):
        selected = []
        terms = [self.spell(each, self.pick([None, selected])) for each in self.terms(source)]
        terms = [self.pick([lambda same: same, sa.desc])(each) for each in terms]
        return source.select(*selected, *source.row).order_by(*terms, *source.row).limit(self.pick([None, 9]))

    def group(self, source):
        selected = []
        terms = [self.spell(each, selected) for each in self.terms(source)]
        text = self.pick(source.texts)
        totals = [sa.func.count()] * 4 + [sa.func.count(text), sa.func.count(sa.distinct(text)), sa.func.max(text)]
        # If a label hides a column, SQLite would select from an arbitrary row of each group.
        is_hiding = any(isinstance(each, sa.Label) and each.name in ("email", "city") for each in selected)
        query = source.select(*selected, self.pick(totals)).group_by(*terms)
        return sa.select(sa.func.count()).select_from(query.subquery()) if is_hiding else query

    def distinct(self, source):
        return source.select(*self.terms(source)).where(self.condition(source, harmless=True)).distinct()

    def distinct_on(self, source):
        terms = [self.spell(each) for each in self.terms(source)]
        query = source.select(*source.row, source.texts[0])
        is_modern = hasattr(postgresql, "distinct_on")
        query = query.ext(postgresql.distinct_on(*terms)) if is_modern else query.distinct(*terms)
        counted = sa.select(sa.func.count()).select_from(query.subquery())
        return self.pick([query.order_by(*terms, *source.row), counted])

    def window(self, source):
        terms = [self.spell(each) for each in self.terms(source)]
        cut = self.random.randrange(len(terms) + 1)
        function = self.pick([sa.func.rank(), sa.func.count(), sa.func.count(source.texts[0])])
        window = function.over(partition_by=terms[:cut] or None, order_by=terms[cut:] or None)
        return source.select(*source.row, source.texts[0], window)

    def combine(self, source):
        has_number = self.random.random() < 0.8
        branches = []
        for each in (source, self.pick([source, source, self.source(1)])):
            text = self.pick([each.texts[0]] * 6 + [*each.texts, sa.null(), sa.literal("ada")])
            columns = [self.pick(each.numbers).label("id")] * has_number + [text.label("email")]
            branches.append(each.select(*columns).where(self.condition(each, harmless=True)))
        union = self.pick([sa.union, sa.union_all, sa.union_all, sa.except_, sa.intersect])(*branches)
        if has_number and self.random.random() < 0.3:
            first = union.order_by(*self.random.sample(["email", "id"], 2)).limit(7).subquery()
            return sa.select(first.c.id)
        return union

    def chain(self, source):
        """Stacks the methods of `Query`. Each wraps the former in a subquery, and renames its columns."""
        user = self.models.User
        entity = self.pick([user, user, orm.aliased(user), self.pick_heir()[0], self.pick_heir()[0]])
        is_whole = self.random.random() < 0.5

        def start(*columns):
            condition = self.pick([entity.id > 9, entity.id < 15, entity.email != "ada", sa.true()])
            return orm.Query(entity if is_whole else columns).filter(condition)

        def draw_operand():
            number = self.pick([entity.id] * 5 + [entity.boss_id])
            text = self.pick([entity.email] * 5 + [getattr(entity, "backup", entity.city)])
            other = start(number, text)
            return other.union(start(number, text)) if self.random.random() < 0.2 else other

        query = start(self.pick([entity.id] * 5 + [entity.boss_id]), entity.email)
        for _ in range(self.pick([0, 1, 1, 2, 3])):
            method = self.pick(["union", "union", "union_all", "union_all", "except_", "intersect"])
            query = getattr(query, method)(draw_operand())
        selected = [each["expr"] for each in query.column_descriptions]
        if is_whole and entity is user and self.random.random() < 0.5:
            query = query.join(user.orders)
        endings = [
            lambda: query,
            query.distinct,
            lambda: query.group_by(*selected).add_columns(sa.func.count()),
            lambda: query.filter(entity.email == "bob"),
            lambda: orm.Query(sa.func.count()).select_from(query.distinct().subquery(with_labels=True)),
        ]
        return self.pick(endings)().set_label_style(sa.LABEL_STYLE_TABLENAME_PLUS_COL).statement

    def nest(self, source):
        inner = self.source(1)
        number, text = self.pick(source.numbers), self.pick(inner.texts)
        related = inner.select(text).where(inner.numbers[0] == number).correlate_except(inner.clause)
        scalar = related.order_by(*inner.row).limit(1).scalar_subquery()
        pairs = inner.select(inner.numbers[0], text).correlate(None)
        tests = [
            related.exists,
            lambda: related.where(self.condition(inner)).exists(),
            lambda: scalar == "ada",
            lambda: scalar.is_(None),
            lambda: sa.literal("ada").in_(related),
            lambda: sa.tuple_(number, sa.literal("ada")).in_(pairs),
        ]
        return source.select(*source.row, self.pick([scalar, number])).where(self.pick(tests)())

    def load(self, source):
        user = self.models.User
        order = self.models.Order
        users = Source(user, [user.id], [user.id, user.boss_id], [user.email, user.backup, user.city])
        loader = self.pick([orm.joinedload, orm.subqueryload, orm.selectinload])
        query = self.pick(
            [
                lambda: sa.select(user).options(loader(user.orders)).where(self.condition(users)),
                lambda: sa.select(user).join(user.orders).options(loader(user.orders)).distinct(),
                lambda: sa.select(user).options(orm.with_loader_criteria(user, self.condition(users))),
                lambda: sa.select(user).order_by(*map(self.spell, self.terms(users))),
            ]
        )()
        if self.random.random() < 0.3:
            names = self.pick(["email", "backup", "boss_id"]), order.id
            first = sa.select(order.id).join(order.user).order_by(*names).limit(5).correlate(None)
            return sa.select(order).where(order.id.in_(first)).options(loader(order.user)).order_by(order.id)
        return query.order_by(user.id).limit(self.pick([None, 7]))

    def write(self, source):
        table = self.pick([self.models.archive, self.models.User.__table__, self.models.variants])
        own = Source(table, [table.c.id], [table.c.id], [table.c.email, table.c.city])
        target = self.pick(["email", "email", "city"])
        if self.random.random() < 0.4:
            rows = source.select(sa.func.row_number().over(order_by=source.row) + 100, self.value(source))
            return table.insert().from_select(["id", target], rows).returning(table)
        first = source.select(self.value(source)).order_by(*source.row).limit(1).offset(2).correlate(None)
        value = self.pick([lambda: "new", lambda: "new", lambda: self.value(own), first.scalar_subquery])()
        return table.update().where(self.condition(own)).values({target: value}).returning(table)


def run(engine, models, seed):
    """Returns the rows of the statement for a seed, in a form that can be compared. Changes nothing."""
    statement, is_ordered = Generator(seed, models, engine.name).build()
    with orm.Session(engine) as session:
        session.execute(sa.text("SAVEPOINT s"))  # sqlite3 begins no transaction for a statement with WITH
        result = session.execute(statement)
        is_loaded = (
            is_ordered
            and "entity" in (first := statement.column_descriptions[0])
            and first["expr"] in {models.User, models.Order}
        )
        rows = [repr(tuple(map(_describe, row))) for row in (result.unique() if is_loaded else result)]
    return rows if is_ordered else sorted(rows)


def _describe(value):
    if isinstance(value, orm.DeclarativeBase):
        return [getattr(value, each.key) for each in sa.inspect(value).mapper.column_attrs]
    return value
