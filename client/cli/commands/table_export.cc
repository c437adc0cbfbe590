// `paramo table export TABLE FILE`: a dense tensor as one array `value` of
// its shape; a sparse table as `keys` u64 [n] and `values` [n, dim].
#include <algorithm>
#include <numeric>
#include <vector>

#include "absl/strings/str_cat.h"
#include "client/cli/commands.h"
#include "client/cli/commands/table_rows.h"
#include "client/core/control/convert.h"
#include "common/base/status.h"
#include "common/tensor_file/tensor_writer.h"
#include "paramo/cluster.h"

namespace paramo::cli {
namespace {

// Passes the first `elements` values of the rows of `keys` to `sink`.
absl::Status PullAll(const Table& table, std::span<const uint64_t> keys,
                     uint64_t elements, FloatSink sink) {
  std::vector<float> values;
  while (!keys.empty()) {
    const size_t rows = std::min(kPullFloats / table.dim(), keys.size());
    values.resize(rows * table.dim());
    PARAMO_RETURN_IF_ERROR(
        FromClient(table.Pull(keys.first(rows), values, {.codec = "f32"})));
    values.resize(std::min(values.size(), elements));
    PARAMO_RETURN_IF_ERROR(sink(values));
    elements -= values.size();
    keys = keys.subspan(rows);
  }
  return absl::OkStatus();
}

absl::Status Export(const ClusterFlags& flags, const std::string& name,
                    const std::string& file) {
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  const Result<Table> table = cluster->OpenTable(name);
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  const uint64_t dim = table->dim();
  TensorLayout layout = {{}, "value", table->info().spec.shape};
  std::vector<uint64_t> keys;
  uint64_t elements = client::Elements(layout.shape);
  if (layout.shape.empty()) {
    PARAMO_ASSIGN_OR_RETURN(keys, ListKeys(*cluster, *table, flags.timeout));
    layout = {{{"keys", keys}}, "values", {keys.size(), dim}};
    layout.storage = table->info().spec.storage;
    elements = keys.size() * dim;
  } else {
    keys.resize((elements + dim - 1) / dim);
    std::iota(keys.begin(), keys.end(), uint64_t{0});
  }
  return WriteTensorFile(file, layout, [&](FloatSink sink) {
    return PullAll(*table, keys, elements, sink);
  });
}

}  // namespace

int RunTableExport(const Args& args) {
  ClusterFlags flags;
  std::string name;
  std::string file;
  Config config("paramo table export", "writes a table's values to a file");
  config.Positional("table", name, "the table's name");
  config.Positional("file", file, "the .safetensors or .npz file to write");
  flags.AddTo(config);
  config.Check([&] { return CheckTensorFileName(file); });
  config.Example("paramo table export ads ads.npz");
  config.Example(
      "python3 -c \"import numpy; print(numpy.load('ads.npz')['keys'])\"");
  if (auto status = config.ParseMain(args)) return *status;
  const absl::Status status = Export(flags, name, file);
  if (!status.ok()) return Fail(status);
  return ShowDone(flags, absl::StrCat("wrote ", file),
                  {{"table", name}, {"file", file}});
}

}  // namespace paramo::cli
