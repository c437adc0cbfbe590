"""Sends a DataFrame as the clients of Triton, KServe and MLServer do.

The packages of KServe and MLServer conflict with each other and with the pins
of the tests. By default, imitations send their encodings. With the variable
PARAMO_CLIENT, which deploy/dev/real_clients sets, the real package does.
"""

import asyncio
import functools
import json
import os
from typing import Any

import numpy as np
import pandas as pd
from support.scoring import tensor
from support.waiting import TIMEOUT


class RefusedError(Exception):
    """The status was 400."""


def array_of(column: pd.Series) -> Any:
    """Converts times, which no client takes as arrays, to objects."""
    array = column.to_numpy()
    if array.dtype.kind in "mM":
        return column.astype(object).to_numpy()
    return array


def send_triton(group: Any, frame: pd.DataFrame, binary: bool) -> Any:
    from tritonclient import http, utils

    inputs = []
    for name in frame:
        array = array_of(frame[name])
        datatype = utils.np_to_triton_dtype(array.dtype)
        inputs.append(http.InferInput(name, array.shape, datatype))
        inputs[-1].set_data_from_numpy(array, binary)
    with http.InferenceServerClient(
        group.http[0], network_timeout=TIMEOUT
    ) as client:
        try:
            return client.infer(group.model, inputs).as_numpy("score")
        except utils.InferenceServerException as error:
            assert error.status() == "400", error
            raise RefusedError(error.message()) from error


def send_kserve(group: Any, frame: pd.DataFrame, binary: bool) -> Any:
    import httpx
    import kserve
    from kserve.utils.numpy_codec import from_np_dtype

    inputs = []
    for name in frame:
        array = array_of(frame[name])
        datatype = from_np_dtype(array.dtype)
        inputs.append(kserve.InferInput(name, list(array.shape), datatype))
        # The client refuses FP16 as JSON.
        inputs[-1].set_data_from_numpy(array, binary or datatype == "FP16")

    async def infer() -> Any:
        config = kserve.RESTConfig(protocol="v2", timeout=TIMEOUT)
        client = kserve.InferenceRESTClient(config)
        request = kserve.InferRequest(group.model, inputs)
        try:
            url = f"http://{group.http[0]}"
            return await client.infer(url, request, group.model)
        finally:
            await client.close()

    try:
        return asyncio.run(infer()).outputs[0].as_numpy()
    except httpx.HTTPStatusError as error:
        assert error.response.status_code == 400, error
        raise RefusedError(error.response.json()["error"]) from error


def post(group: Any, inputs: list[Any]) -> Any:
    status, response = group.infer({"inputs": inputs})
    if status == 400:
        raise RefusedError(response["error"])
    assert status == 200, response
    return np.array(response["outputs"][0]["data"])


def number_tensor(name: str, array: Any) -> Any:
    """NaN becomes null."""
    kind = {"b": "BOOL", "i": "INT", "u": "UINT", "f": "FP"}[array.dtype.kind]
    datatype = kind if kind == "BOOL" else f"{kind}{8 * array.itemsize}"
    data = [None if pd.isna(x) else x for x in array.tolist()]
    return tensor(name, datatype, data)


def imitate_kserve(column: pd.Series) -> Any:
    """Imitates the JSON. The binary data is that of tritonclient."""
    array = array_of(column)
    if array.dtype != object:
        return number_tensor(column.name, array)
    texts = [x.decode() if isinstance(x, bytes) else str(x) for x in array]
    return tensor(column.name, "BYTES", texts)


def imitate_mlserver(column: pd.Series) -> Any:
    """Imitates PandasCodec, including the columns for which it fails."""
    shape = {"shape": [len(column), 1]}
    if not isinstance(column.dtype, np.dtype) or column.dtype.kind in "mM":
        raise KeyError(column.dtype)
    if column.dtype != object:
        return number_tensor(column.name, column.to_numpy()) | shape
    if column.isna().any():
        raise TypeError("the codec takes only numbers with nulls")
    if all(isinstance(x, str | bytes) for x in column):
        content_type = "str"
        data = [x.decode() if isinstance(x, bytes) else x for x in column]
    else:
        content_type = "pd_json"
        options: Any = {"ensure_ascii": False, "separators": (",", ":")}
        data = [json.dumps(x, default=listed, **options) for x in column]
    parameters = {"content_type": content_type}
    return tensor(column.name, "BYTES", data, parameters=parameters) | shape


def listed(cell: Any) -> Any:
    if not isinstance(cell, np.ndarray):
        raise TypeError(f"{cell!r} is not JSON serializable")
    return cell.tolist()


def encode_mlserver(column: pd.Series) -> Any:
    from mlserver.codecs import PandasCodec

    request = PandasCodec.encode_request(column.to_frame(), use_bytes=False)
    (encoded,) = json.loads(request.model_dump_json())["inputs"]
    assert encoded == imitate_mlserver(column)
    return encoded


def send_mlserver(group: Any, frame: pd.DataFrame, encode: Any) -> Any:
    """Converts a column that the codec refuses to an array, or to strings."""
    inputs = []
    for name in frame:
        array = array_of(frame[name])
        try:
            inputs.append(
                encode(pd.Series(array, dtype=array.dtype, name=name))
            )
        except TypeError:
            texts = imitate_kserve(frame[name])["data"]
            inputs.append(encode(pd.Series(texts, dtype=object, name=name)))
    return post(group, inputs)


def send_kserve_imitation(group: Any, frame: pd.DataFrame) -> Any:
    return post(group, [imitate_kserve(frame[name]) for name in frame])


# By name, a function of a ScoringGroup and a DataFrame that returns scores.
CLIENTS = {
    "": {
        "triton": functools.partial(send_triton, binary=True),
        "triton_json": functools.partial(send_triton, binary=False),
        "kserve_json": send_kserve_imitation,
        "mlserver": functools.partial(send_mlserver, encode=imitate_mlserver),
    },
    "kserve": {
        "kserve": functools.partial(send_kserve, binary=True),
        "kserve_json": functools.partial(send_kserve, binary=False),
    },
    "mlserver": {
        "mlserver": functools.partial(send_mlserver, encode=encode_mlserver),
    },
}[os.environ.get("PARAMO_CLIENT", "")]
