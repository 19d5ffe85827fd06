"""`qkms-chaos explore`: plays sequences of membership commands, and prints those that break an invariant."""

import sys
from collections import Counter

import click

from qkms_chaos.simulation.campaign import start_workers


@click.command()
@click.argument("start", required=False)
@click.argument("steps", nargs=-1)
@click.option("--depth", type=click.IntRange(0), default=2, show_default=True, help="Most steps to append.")
@click.option("--limit", type=click.IntRange(1), help="Play only a sample of this many sequences of each length.")
@click.option("--seed", default=0, show_default=True, help="Decides the timing, and the sample.")
@click.option("--timeline", is_flag=True, help="Play only the given steps, and print their timeline.")
@click.option("--workers", type=click.IntRange(1), help="Number of processes.  [default: one per core]")
def explore(
    start: str | None,
    steps: tuple[str, ...],
    depth: int,
    limit: int | None,
    seed: int,
    timeline: bool,
    workers: int | None,
) -> None:
    """Play every short sequence of membership commands with one mishap, in a simulated cluster.

    After each sequence, an operator follows the manual, and the cluster must become healthy. Exit status 1 on any
    breach. Without START, it explores from every start.

    \b
    starts:
      one         one voter and a learner
      moved       the same, after the founder has left
      three       three voters in one site
      witness     two sites and a witness
      passphrase  like witness, with typed passphrases
      qkd         like witness, with KMEs
      growing     like witness, with a learner
      elected     like witness, just after its first election
      raised      like witness, just after it has got its version
      founded     like witness, just after it has got its members

    \b
    steps, in which a number names a node:
      add:4, promote:4, remove:1, transfer:2, replace:2:4
                  the operator runs that command
      rotate      the operator rotates the root
      crash:1     the node is killed, and returns after a second
      stop:1      the node is killed, and returns after the last step
      lose:1      the node is killed, and never returns
      wipe:1      the node is rebuilt with an empty disk
      cut:1       a partition isolates the node
      split       a partition separates two sites that both reach the witness

    \b
    examples:
      qkms-chaos explore witness
      qkms-chaos explore witness lose:2 remove:1 --timeline
    """
    # These import the whole node and the KME, which the other commands do not need.
    from qkms_chaos.simulation.cluster.explorer.search import Sequence, play, search
    from qkms_chaos.simulation.cluster.explorer.starts import STARTS
    from qkms_chaos.simulation.cluster.explorer.walk import is_step

    if (start is not None or timeline) and start not in STARTS:
        raise click.UsageError(f"START must be one of {', '.join(STARTS)}")
    for step in steps:
        if start and not is_step(step, STARTS[start].plan):
            raise click.UsageError(f"{step} is no step in the cluster {start}; --help lists the steps")
    first = [Sequence(name, steps, seed) for name in ([start] if start else STARTS)]
    counts = Counter[str]()
    with start_workers(workers) as pool:
        outcomes = (
            [pool.submit(play, first[0], trace=True).result()] if timeline else search(pool, first, depth, limit)
        )
        for outcome in outcomes:
            for time, who, what, details in outcome.timeline:
                click.echo(f"{time:8.3f}  {who:14} {what} {details}")
            if outcome.breach is not None:
                words = " ".join((outcome.sequence.start, *outcome.sequence.steps))
                click.echo(f"{outcome.breach}\n  qkms-chaos explore {words} --seed {seed} --timeline")
            counts.update(played=1, failed=int(outcome.breach is not None), refused=int(bool(outcome.refused)))
            counts[outcome.remedy] += 1
            if counts["played"] % 100 == 0:
                click.echo(f"played {counts['played']:,}, now of length {len(outcome.sequence.steps)}", err=True)
    click.echo(
        f"{counts['failed']} of {counts['played']:,} sequences failed; {counts['refused']:,} had a refused step, "
        f"{counts['trust-witness']} needed trust-witness, and {counts['continue-alone']} continue-alone"
    )
    sys.exit(bool(counts["failed"]))
