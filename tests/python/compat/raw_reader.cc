// A pybind11 extension that reads a tensor's memory without an operator.
#include <torch/csrc/utils/pybind.h>

#include <vector>

PYBIND11_MODULE(raw_reader, module) {
  module.def("read", [](const at::Tensor& tensor) {
    const float* values = tensor.const_data_ptr<float>();
    return std::vector<float>(values, values + tensor.numel());
  });
}
