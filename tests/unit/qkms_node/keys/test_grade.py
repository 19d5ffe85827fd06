"""Grades: their numbers in the protocol, and which grade satisfies which requirement."""

import pytest

from qkms.v1 import common_pb2
from qkms_node.keys.grade import Grade, satisfies


def test_numbers_are_those_of_the_protocol() -> None:
    never_stored = {"CLASSICAL": common_pb2.CLASSICAL}  # a response derives it from the algorithm
    assert {grade.name: grade.value for grade in Grade} | never_stored == {
        name: number for name, number in common_pb2.Grade.items() if number
    }


@pytest.mark.parametrize(
    ("actual", "serves"),
    [
        (Grade.PQC, {Grade.PQC}),
        (Grade.QKD, {Grade.QKD}),
        (Grade.QKD_PQC, {Grade.PQC, Grade.QKD, Grade.QKD_PQC}),
        (Grade.IMPORTED, {Grade.IMPORTED}),
    ],
)
def test_a_grade_satisfies_the_grades_that_it_includes(actual: Grade, serves: set[Grade]) -> None:
    assert {required for required in Grade if satisfies(actual, required)} == serves
    assert satisfies(actual, None)
