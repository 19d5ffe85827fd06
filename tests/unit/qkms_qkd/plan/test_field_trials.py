"""The planner against published field trials, and what its report says about the gap."""

import json

import pytest

from qkms_qkd.plan.file import parse_plan
from qkms_qkd.plan.report import as_json, as_text, evaluate_plan

SHEET = 'device = "x"\n[devices.x]\nkind = "data-sheet"\nrates = [{ db = 10, bps = 1e6 }]\nmax_db = 20\n'


def evaluate(link, keys_per_minute=0):
    text = (
        '[[sites]]\nid = "a"\n[[sites]]\nid = "b"\n'
        f'[[consumers]]\nname = "c"\nsites = ["a", "b"]\nkeys_per_minute = {keys_per_minute}\n'
        f'[[links]]\nsites = ["a", "b"]\n{link}'
    )
    result = evaluate_plan(parse_plan(text.encode()))
    return json.loads(as_json(result)), as_text(result)


@pytest.mark.parametrize(
    ("link", "measured", "ideal", "source"),
    [
        ("km = 45\ndb = 14.5", 300_000, 786_000, "Opt. Express 23, 7583"),
        ('km = 254\ndevice = "twin-field"', 110, 2_230, "arXiv:2405.11990"),
    ],
)
def test_defaults_stay_below_the_field_trial(link, measured, ideal, source):
    report, text = evaluate(link)
    [planned] = report["links"]
    trial = report["field_trials"][-1]
    assert measured / 3 < planned["secret_bps"] < measured == trial["measured_bps"]
    assert planned["ideal_bps"] == trial["ideal_bps"] == pytest.approx(ideal, rel=0.002)
    assert measured / 2 < planned["no_margin_bps"] == trial["model_bps"] < measured * 2
    assert source in trial["source"]
    assert source in text


def test_demand_that_only_the_model_meets_is_not_met():
    """The MDI trial measured 16.9 bit/s over 30 km, thousands of times less than the model."""
    report, text = evaluate('km = 30\ndevice = "mdi"', keys_per_minute=10)
    assert (report["works"], report["works_at_best"], "at the high end" in text) == (False, True, True)
    report, text = evaluate('km = 30\ndevice = "mdi"', keys_per_minute=1)
    assert (report["works"], report["works_at_field_rates"], "at the high end" in text) == (True, True, False)


def test_a_link_without_a_data_sheet_ranges_from_a_product_to_the_model():
    report, _ = evaluate("km = 46\nmargin_db = 0")
    assert report["links"][0]["low_bps"] == pytest.approx(7_400)
    report, text = evaluate("km = 46", keys_per_minute=7_400 * 60 / 256)
    assert "3.69 kbit/s to 448 kbit/s" in text
    assert not report["works"]


def test_data_sheet_is_not_scaled_to_a_trial():
    report, text = evaluate(f"km = 20\ndb = 7\n{SHEET}", keys_per_minute=0.99e6 * 60 / 256)
    assert report["field_trials"][0]["model_bps"] > 1.1 * 300_000
    assert (report["links"][0]["secret_bps"], report["works_at_field_rates"]) == (1e6, True)
    assert "come from models" not in text


def test_link_that_fails_only_by_its_margin_is_explained():
    report, text = evaluate(f"km = 90\n{SHEET}")
    assert (report["links"][0]["loss_db"], report["links"][0]["secret_bps"]) == (18, 0)
    assert "a - b yields 158 kbit/s at 18.0 dB, but no key with its margin of 3 dB." in text


def test_no_margin_and_infinite_blocks_give_the_ideal_rate():
    report, _ = evaluate('km = 45\ndb = 14.5\nmargin_db = 0\n[devices.bb84]\nkind = "bb84"\nblock_s = inf')
    assert report["links"][0]["secret_bps"] == pytest.approx(786_432, abs=1)
