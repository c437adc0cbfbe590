"""The dense part of an attached model, run by ONNX Runtime."""

import paramo
import pytest

torch = pytest.importorskip("torch")
onnxruntime = pytest.importorskip("onnxruntime")

from support.attached_shop import ITEMS, USERS, Towers, train  # noqa: E402


def test_onnx_runtime_predicts_from_pooled_rows(cluster, name, tmp_path):
    _, expected = train(cluster, name)
    attached = paramo.torch.attach(served := Towers(name), name, cluster)
    inputs = USERS[:4], ITEMS[:4]
    with pytest.raises(paramo.InvalidArgument, match="dense_part"):
        torch.export.export(served, inputs, strict=False)
    torch.export.export(served.top, (torch.ones(4),), strict=False)
    dense = attached.dense_part(*inputs)
    assert dense.tables == ["items.weight", "user.0.weight"]
    batch = {0: torch.export.Dim.AUTO}
    program = torch.export.export(
        dense,
        (dense.look_up(*inputs), inputs),
        dynamic_shapes=([batch, batch], (batch, batch)),
        strict=False,
    )
    torch.onnx.export(program, f=tmp_path / "dense.onnx")

    session = onnxruntime.InferenceSession(tmp_path / "dense.onnx")
    values = [*dense.look_up(USERS, ITEMS), USERS, ITEMS]
    pairs = zip(session.get_inputs(), values, strict=True)
    [found] = session.run(None, {x.name: value.numpy() for x, value in pairs})
    torch.testing.assert_close(torch.from_numpy(found), expected)
