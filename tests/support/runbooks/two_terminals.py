"""An operator's terminal, and beside it that of an approver who follows approvals.md."""

import re
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from itertools import count

from runbooks.walkthrough import Shell, read_blocks

PAGE = "operate/approvals.md"
ID = re.compile(r"(?<=approve )[\w-]+/[0-9a-f]{16}")


class TwoTerminals(Shell):
    """Bob answers each id that a command prints. `read` has what he was shown."""

    def __init__(self, folder, programs):
        super().__init__(folder, programs)
        self.answer = "y\n"
        self.read = []
        self._screens = count()

    def _execute(self, line, at, typed):
        screen = self.folder / f"screen-{next(self._screens)}"
        screen.touch()
        answered = set()
        with ExitStack() as stack:
            terminal = ThreadPoolExecutor()
            stack.callback(terminal.shutdown, wait=False)  # after a failure, the command may wait for long
            running = terminal.submit(super()._execute, f"({line}\n) 2>&1 | tee {screen}", at, typed)
            while not wait([running], timeout=0.1).done:
                for asked in set(ID.findall(screen.read_text())) - answered:
                    answered.add(asked)
                    approve = ID.sub(asked, read_blocks(PAGE, "Ask and approve")[1])
                    self.read.append(super()._execute(approve, ".", self.answer).stdout)
                    assert f"{asked} is " in self.read[-1]
        return running.result()

    def run_approved(self, block, effect, **options):
        """Runs commands that need an approval for this effect, and for no other."""
        self.read.clear()
        output = self.run(block, **options)
        assert self.read
        assert all(effect in shown for shown in self.read), self.read
        return output
