# The workers' image. Copy Paramo's wheel into this folder first.
FROM python:3.15-slim
COPY paramo-*.whl /wheels/
RUN pip install --no-cache-dir 'torch==2.16.*' /wheels/*.whl
COPY train.py /app/
