// What each file of the module adds to it. No logic lives in this layer: it
// passes memory and errors from one language to the other (the package around
// it, paramo/*.py, is what users see).
#pragma once

#include <pybind11/pybind11.h>

namespace paramo::python {

void BindCluster(pybind11::module_& module);  // connect, catalogue
void BindCalls(pybind11::module_& module);    // pull, push
void BindKeyPlans(pybind11::module_& module);
void BindHostCall(pybind11::module_& module);
void BindBatchKeys(pybind11::module_& module);
void BindCpuBatch(pybind11::module_& module);
void BindCudaQueue(pybind11::module_& module);
void BindCudaBatch(pybind11::module_& module);
void BindLookahead(pybind11::module_& module);
void BindPendingStep(pybind11::module_& module);
void BindStepPlan(pybind11::module_& module);
void BindJob(pybind11::module_& module);
void BindCompression(pybind11::module_& module);
void BindGossip(pybind11::module_& module);
void BindGroup(pybind11::module_& module);
void BindFederated(pybind11::module_& module);
void BindSnapshot(pybind11::module_& module);
void BindErasure(pybind11::module_& module);
void BindModel(pybind11::module_& module);
void BindRecords(pybind11::module_& module);
void BindServing(pybind11::module_& module);
void BindTakeover(pybind11::module_& module);
void BindGpu(pybind11::module_& module);  // arrays of a GPU, pinned memory

}  // namespace paramo::python
