"""The cluster of one run of a test, and its control API."""

import http.client
import json
from dataclasses import dataclass
from typing import Any


class FaultError(Exception):
    """The cluster has refused a fault, or has not recovered."""


@dataclass(frozen=True)
class Cluster:
    #: The variables that `detcd-sim serve` gives a command, such as DETCD_CACERT. They are also in `os.environ`.
    env: dict[str, str]

    @property
    def endpoints(self) -> list[str]:
        """The members' client URLs."""
        return self.env["ETCD_ENDPOINTS"].split(",")

    @property
    def seed(self) -> int:
        return int(self.env["DETCD_SEED"])

    def fault(self, kind: str, place: str | None = None, **fields: object) -> list[str]:
        """Injects a fault with the fields of a scenario, such as `duration_ms="2s"`. Returns the affected members."""
        return list(self._call("POST", "/fault", {"kind": kind, "place": place, **fields})["members"])

    def heal(self) -> None:
        """Ends all faults, cancels those to come, and waits until all members are ready."""
        self._call("POST", "/heal")

    def begin(self) -> None:
        """Marks the end of setup: `--each-call` injects no faults into earlier calls. Fixtures need not call this."""
        self._call("POST", "/begin")

    def status(self) -> dict[str, Any]:
        """Returns `time_ms`, `leader`, `members`, the active `faults` and `steps_left`."""
        return self._call("GET", "/status")

    def _call(self, method: str, path: str, body: object = None) -> dict[str, Any]:
        connection = http.client.HTTPConnection(self.env["DETCD_CONTROL"].removeprefix("http://"))
        try:
            connection.request(method, path, json.dumps(body) if body else None)
            response: dict[str, Any] = json.load(connection.getresponse())
        finally:
            connection.close()
        if "error" in response:
            raise FaultError(response["error"])
        return response
