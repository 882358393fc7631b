"""The agent's calls to its relay, which reads its orders from the cluster region."""

import contextlib
import threading
from pathlib import Path
from typing import Any

from ...errors import ShmcacheError
from ...limits import AGENT_RELAY_BUSY_S_MAX, AGENT_RELAY_POLL_MS, AGENT_RELAY_SILENCE_S, AGENT_RELAY_STUCK_S
from ...protocol.wire import control, frames
from ...protocol.wire.membership import RelayReport
from ...protocol.wire.moves import MoveReport
from ...protocol.wire.supervisor_requests import ask_supervisor
from ..common.network.connection import Connection, Network
from ..common.settings import AgentSettings


class RelayLink:
    def __init__(self, network: Network, settings: AgentSettings, log: Any) -> None:
        self._settings, self._log = settings, log
        self._relay = Connection(
            network, settings.relay_endpoint, self._on_reply, immediate=1, reconnect_ivl=20
        )
        self._relay.open()
        self._report: RelayReport | None = None
        self._asked_us = self._unanswered_since_us = 0
        self._stuck_s = 0.0
        """The silence for which a busy relay has been spared."""
        self._serial, self._asked, self._answered = -1, 0, -1
        self.move: MoveReport | None = None
        """From the same reply as the latest report."""

    @property
    def is_report_latest(self) -> bool:
        """Whether the relay has had no call since. The next one tells it that the agent has acted."""
        return self._asked == self._answered

    def report(self, now_us: int) -> RelayReport | None:
        """None while the relay is silent."""
        return None if self._silent_s(now_us) > AGENT_RELAY_SILENCE_S else self._report

    def _silent_s(self, now_us: int) -> float:
        return (now_us - self._unanswered_since_us) / 1e6 if self._unanswered_since_us else 0

    def excuse(self, woke_us: int) -> None:
        """The agent itself was paused until then."""
        if self._unanswered_since_us:
            self._unanswered_since_us = max(self._unanswered_since_us, woke_us)

    def poll(self, now_us: int, serial: int, pause_ms: int, *, wants_stamp: bool) -> None:
        """Ask for a report if it is time to, and at once for new orders."""
        if self._unanswered_since_us:
            pause_ms = AGENT_RELAY_POLL_MS
        if serial == self._serial and now_us - self._asked_us < pause_ms * 1000:
            return
        if self._relay.call("cluster", {"wants_stamp": wants_stamp}):
            self._serial, self._asked_us, self._asked = serial, now_us, self._relay.request_id
            self._unanswered_since_us = self._unanswered_since_us or now_us
        if self._report is not None:
            self._unanswered_since_us = self._unanswered_since_us or now_us
        if self._silent_s(now_us) > AGENT_RELAY_STUCK_S:
            self._report, self._unanswered_since_us = None, 0
            threading.Thread(target=self._replace, name="replace relay", daemon=True).start()

    def _replace(self) -> None:
        """A relay that is running may be copying a large value, and its successor would only start again."""
        self._stuck_s = silent_s = self._stuck_s + AGENT_RELAY_STUCK_S
        folder, instance = Path(self._settings.folder), self._settings.instance
        with contextlib.suppress(ShmcacheError):
            spares_busy = silent_s < AGENT_RELAY_BUSY_S_MAX
            if ask_supervisor(folder, instance, "replace_relay", spares_busy=spares_busy).get("is_replaced"):
                self._stuck_s = 0.0
                self._log.error("the relay does not answer, replacing it", silent_s=silent_s)

    def _on_reply(self, message: list[bytes]) -> None:
        if isinstance(result := control.read_reply(message), dict):
            self._report, self._unanswered_since_us = RelayReport.from_json(result), 0
            self._stuck_s = 0.0
            self.move = MoveReport.from_json(result.get("move") or {})
            self._answered = frames.request_id_of(message[-2])
