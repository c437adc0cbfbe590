"""Steps with create_graph=True, which equal plain PyTorch or are refused."""

import copy
import warnings

import pytest
import torch
from torch import nn
from torch.autograd import functional, grad

import paramo
import paramo.torch as remote


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.left, self.right = nn.Embedding(5, 2), nn.Embedding(5, 2)
        self.bag = nn.EmbeddingBag(5, 2, mode="sum")
        self.gain = nn.Parameter(torch.tensor([0.5, 0.7]))

    def ids(self, first=0):
        return torch.tensor([first, 2, 2]).to(self.gain.device)

    def outputs(self, first=0):
        ids = self.ids(first)
        return self.left(ids), self.right(ids), self.pooled(self.gain)

    def pooled(self, weights):
        return self.bag(self.ids()[None, :2], None, weights[None])

    def head(self, *outputs):
        return (torch.cat(outputs) * self.gain).sin().mean().exp()

    def forward(self, first=0):
        return self.head(*self.outputs(first))


def penalty(grads):
    return sum((x * x).sum() for x in grads)


def accumulates_and_clips(net):
    for first in range(4):
        net(first).backward(create_graph=first != 2)
        if first:
            nn.utils.clip_grad_norm_(net.parameters(), 0.1)


def edits_in_place(net):
    net().backward(create_graph=True)
    for parameter in net.parameters():
        parameter.grad.div_(parameter.grad.clone().norm()).clamp_(-0.5, 0.5)
        parameter.grad[0] = 0
        parameter.grad = parameter.grad * 2
        parameter.grad.data.mul_(0.3)


def keeps_an_earlier_grad(net):
    net().backward(create_graph=True)
    earlier = net.left.weight.grad
    net(1).backward(create_graph=True)
    net.left.weight.grad.sub_(earlier)


def clears_the_graph(net):
    for set_to_none in True, False:
        net().backward(create_graph=True)
        net.zero_grad(set_to_none)
        net().backward()
        (net(1) * penalty([net.left.weight.grad])).backward()


def uses_the_weight(net):
    (net() + net.head(net.left.weight * 2)).backward(create_graph=True)


def penalizes_dense(net):
    loss = net.head(*net.outputs()[:2], net.bag(net.ids()[None]))
    (loss + penalty(grad(loss, net.gain, create_graph=True))).backward()


def penalizes_retained_and_hooked(net):
    outputs, seen = net.outputs(), []
    outputs[1].retain_grad()
    outputs[0].register_hook(seen.append)
    outputs[2].register_hook(seen.append)
    net.head(*outputs).backward(create_graph=True)
    penalty([*seen, outputs[1].grad]).backward()


def penalizes_outputs(net):
    loss = net.head(*(outputs := net.outputs()))
    (loss + penalty(grad(loss, outputs, create_graph=True))).backward()


def penalizes_a_hessian(net):
    output = net.left(net.ids())
    penalty(functional.hvp(net.head, output, output, True)).backward()


def penalizes_dense_grad(net):
    net.head(net.left(net.ids())).backward(create_graph=True)
    (net() + penalty([net.gain.grad])).backward()


def check_refusals(net):
    def refused():
        return pytest.raises(paramo.InvalidArgument, match="differentiated")

    def check(gradient, source):
        with refused():
            grad(net() + penalty([gradient]), source)
        net.zero_grad()

    for program in accumulates_and_clips, edits_in_place, uses_the_weight:
        program(net)
        check(net.left.weight.grad, net.gain)
    net.head(net.left.weight * 2).backward(create_graph=True)
    check(net.left.weight.grad, net.gain)
    # These two losses are linear in the output.
    net.pooled(net.gain).sum().backward(create_graph=True)
    check(net.bag.weight.grad, net.gain)
    [found] = grad(net.pooled(net.gain).sum(), net.gain, create_graph=True)
    check(found, net.bag.weight)
    with refused():
        functional.jvp(net.pooled, net.gain, net.gain)
    with refused():
        grad(net(), net.left.weight, create_graph=True)
    net().backward(create_graph=True)
    weight = net.left.weight
    with refused():  # as in AdaHessian
        grad(weight.grad, weight, torch.ones_like(weight), retain_graph=True)
    with refused():
        penalty([weight.grad]).backward()


def compare(cluster, name, dense, device="cpu"):
    torch.manual_seed(0)
    net = copy.deepcopy(plain := Net()).to(device)
    reference, sgd = (
        torch.optim.SGD(x.parameters(), 0.1) for x in (plain, net)
    )
    with (
        warnings.catch_warnings(),
        remote.distribute(net, sgd, cluster, name=name, dense=dense) as own,
    ):
        warnings.filterwarnings("ignore", "Using backward.. with create_graph")
        for program in (
            accumulates_and_clips,
            edits_in_place,
            keeps_an_earlier_grad,
            clears_the_graph,
            uses_the_weight,
            penalizes_dense,
            penalizes_retained_and_hooked,
            penalizes_outputs,
            penalizes_a_hessian,
            penalizes_dense_grad,
        ):
            for model, optimizer in (plain, reference), (net, own):
                program(model)
                optimizer.step()
                optimizer.zero_grad()
            states = ({program.__name__: x.state_dict()} for x in (net, plain))
            torch.testing.assert_close(*states, check_device=False)
        if dense != "external":
            for model in net, plain:
                model.head(model.left(model.ids())).backward(create_graph=True)
            own.average_gradients()
            found = (grad(penalty([x.gain.grad]), x.gain) for x in (net, plain))
            torch.testing.assert_close(*found, check_device=False)
            own.zero_grad()
        check_refusals(net)
