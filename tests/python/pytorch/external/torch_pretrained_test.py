"""A framework resumes a model that is in evaluation mode, as `from_pretrained`
returns it."""

import contextlib
import functools

import pytest

import paramo

torch = pytest.importorskip("torch")
hf = pytest.importorskip("transformers")
lightning = pytest.importorskip("pytorch_lightning")

import paramo.torch as remote  # noqa: E402

# The frameworks have advice of their own.
pytestmark = pytest.mark.filterwarnings(
    "ignore", "error::paramo.torch.DifferenceWarning"
)
IDS = torch.arange(1, 9)[:, None]
LABELS = torch.arange(8) % 4
FAILING_STEP = 6  # in the second epoch of 4 steps


class Failure(Exception):
    pass


@pytest.fixture
def pretrained(tmp_path):
    """Returns a function that loads the model."""
    config = hf.BertConfig(
        vocab_size=10,
        hidden_size=12,
        num_hidden_layers=1,
        intermediate_size=12,
        num_labels=4,
        hidden_dropout_prob=0,
        attention_probs_dropout_prob=0,
    )
    kind = hf.BertForSequenceClassification
    kind(config).save_pretrained(tmp_path / "base")
    return functools.partial(kind.from_pretrained, tmp_path / "base")


def fit_with_transformers(model, optimizer, scheduler, folder, resumes):
    arguments = hf.TrainingArguments(
        folder,
        per_device_train_batch_size=2,
        num_train_epochs=2,
        max_grad_norm=0,
        save_strategy="epoch",
        use_cpu=True,
        disable_tqdm=True,
        report_to=[],
    )
    pairs = zip(IDS.tolist(), LABELS.tolist(), strict=True)
    data = [{"input_ids": ids, "label": label} for ids, label in pairs]
    optimizers = optimizer, scheduler
    trainer = hf.Trainer(
        model, arguments, train_dataset=data, optimizers=optimizers
    )
    trainer.train(resume_from_checkpoint=resumes)


def fit_with_lightning(model, optimizer, _, folder, resumes):
    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = model

        def training_step(self, batch):
            return self.net(batch[0], labels=batch[1]).loss

        def configure_optimizers(self):
            return optimizer

    trainer = lightning.Trainer(
        max_epochs=2,
        accelerator="cpu",
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
        callbacks=[lightning.callbacks.ModelCheckpoint(folder, "saved")],
    )
    data = torch.utils.data.TensorDataset(IDS, LABELS)
    path = folder / "saved.ckpt" if resumes else None
    trainer.fit(Module(), torch.utils.data.DataLoader(data, 2), ckpt_path=path)


@pytest.mark.parametrize("fit", [fit_with_transformers, fit_with_lightning])
def test_a_restart_equals_plain_pytorch(
    fit, pretrained, address, name, tmp_path
):
    def train(is_distributed, fails=False, resumes=False):
        model = pretrained()
        assert not model.training
        optimizer = torch.optim.SGD(model.parameters(), 0.3)
        scheduler = hf.get_constant_schedule(optimizer)

        def fail(*_):
            if fails and optimizer.steps == FAILING_STEP:
                raise Failure

        model.register_forward_pre_hook(fail)
        with contextlib.ExitStack() as stack:
            if is_distributed:
                optimizer = remote.distribute(
                    model,
                    optimizer,
                    stack.enter_context(paramo.connect(address)),
                    name=name,
                    dense="external",
                    existing="resume" if resumes else None,
                    tables=["*.word_embeddings"],
                )
                stack.enter_context(optimizer)
            folder = tmp_path / str(is_distributed)
            fit(model, optimizer, scheduler, folder, resumes)
            return model.eval()(IDS).logits.detach()

    with pytest.raises(Failure):
        train(is_distributed=True, fails=True)
    found = train(is_distributed=True, resumes=True)
    torch.testing.assert_close(found, train(is_distributed=False))
