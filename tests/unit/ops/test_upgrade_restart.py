"""What a resumed restart reports."""

from unittest.mock import AsyncMock, Mock

from kvorum.ops.operation.errors import OperationError
from kvorum.ops.upgrade.restart import MemberRestart


async def test_resume_of_a_restart_that_had_not_begun_reports_no_failure(monkeypatch):
    rolling, entry = Mock(), Mock(is_restarting=True)
    monkeypatch.setattr(MemberRestart, "_runs", AsyncMock(side_effect=lambda to: to is entry.old))
    monkeypatch.setattr(MemberRestart, "_wait_for", AsyncMock(side_effect=OperationError("exited")))
    await MemberRestart(rolling, entry, Mock()).resume(is_up=True, is_wanted=True)
    rolling.invocation.report_progress.assert_not_called()
