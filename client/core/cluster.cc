// Cluster: the catalogue. Pulls and pushes: table.cc; connecting: core.
#include "paramo/cluster.h"

#include <algorithm>
#include <map>
#include <set>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/announcer.h"
#include "client/core/calls/errors.h"
#include "client/core/control/convert.h"
#include "client/core/control/outage_wait.h"
#include "client/core/core.h"
#include "client/core/lifetime/caller.h"
#include "common/routing/losses.h"
#include "common/routing/table_error.h"
#include "common/tls/credentials.h"
#include "paramo/job.h"
#include "paramo/tensor_blocks.h"
#include "paramo/v1/control.pb.h"

namespace paramo {

using client::Core;
using client::Elements;
using client::FromAbsl;
using client::FromProto;
using client::HintFor;
using client::ToProto;

namespace {

Status InvalidSpec(const std::string& table, std::string message) {
  ErrorDetails details;
  details.message = std::move(message);
  details.action = "create tensor";
  details.table = table;
  details.hint = HintFor(Code::kInvalidArgument, 0);
  return Status(Code::kInvalidArgument, std::move(details));
}

Status CompleteTensorSpec(TableSpec& spec) {
  const uint64_t elements = Elements(spec.shape);
  if (elements == 0) {
    return InvalidSpec(spec.name,
                       "shape must have at least one extent, none of them 0, "
                       "and at most 2^40 elements");
  }
  if (spec.dim == 0) {
    spec.dim =
        static_cast<uint32_t>(std::min<uint64_t>(elements, kTensorDimDefault));
  }
  return {};
}

// The coordinator compares widths like any other option. So a spec with
// kTensorDimAuto asks for the derived width first, and after a conflict for the
// stored one. That also settles a race between creators.
Result<std::vector<CreatedTable>> CreateTensorTables(
    Cluster& cluster, std::vector<TableSpec> specs) {
  std::map<std::string, TableSpec*> derived;
  for (TableSpec& spec : specs) {
    if (spec.dim != kTensorDimAuto) continue;
    spec.dim = DeriveTensorDim(spec, cluster.shard_count());
    derived[spec.name] = &spec;
  }
  while (true) {  // each repetition shrinks `derived`
    auto tables = cluster.CreateTables(specs);
    const size_t count = derived.size();
    if (tables.status().code() != Code::kAlreadyExists || count == 0) {
      return tables;
    }
    const auto stored = cluster.ListTables();
    if (!stored.ok()) return stored.status();
    for (const TableInfo& table : *stored) {
      if (const auto found = derived.extract(table.spec.name)) {
        found.mapped()->dim = table.spec.dim;
      }
    }
    if (derived.size() == count) return tables;
  }
}

// Decides by what memory is laid out by, not by what the coordinator last said.
Result<Tensor> AsTensor(Core& core, const Table& table) {
  auto handle = core.view().AddTable(table.info());
  if (handle->blocks != nullptr) return Core::MakeTensor(std::move(handle));
  const std::string& name = table.info().spec.name;
  return InvalidSpec(
      name, absl::StrCat("table ", name, " is sparse, not a dense tensor"));
}

}  // namespace

inline namespace sdk {

Cluster::Cluster(std::shared_ptr<Core> core) : core_(std::move(core)) {}

Cluster::~Cluster() {
  client::RunTeardown([core = core_] { core->Close(); });
}

Result<std::unique_ptr<Cluster>> Cluster::Connect(ConnectOptions options) {
  auto core = Core::Connect(std::move(options));
  if (!core.ok()) return core.status();
  return std::unique_ptr<Cluster>(new Cluster(*std::move(core)));
}

// ---- Catalogue --------------------------------------------------------------

Result<Table> Cluster::CreateTable(const TableSpec& spec) {
  v1::TableSpec request;
  if (absl::Status bad = ToProto(spec, request); !bad.ok()) {
    return FromAbsl(bad, "create table", spec.name);
  }
  auto reply = core_->control().CreateTable(request, core_->Deadline({}));
  if (!reply.ok()) {
    return FromAbsl(reply.status(), "create table", spec.name);
  }
  auto info = FromProto((*reply)->table());
  if (!info.ok()) return FromAbsl(info.status(), "create table", spec.name);
  return Core::MakeTable(core_->view().AddTable(*std::move(info)));
}

Result<Table> Cluster::OpenTable(const std::string& name) {
  if (Status bad = client::CheckMayBlock(); !bad.ok()) return bad;
  auto known = core_->view().FindTable(name);
  if (known.ok()) return Core::MakeTable(*std::move(known));
  if (!absl::IsNotFound(known.status())) {
    return FromAbsl(known.status(), "open table", name);
  }
  auto table = core_->control().DescribeTable(name, core_->Deadline({}));
  if (!table.ok()) return FromAbsl(table.status(), "open table", name);
  auto info = FromProto(**table);
  if (!info.ok()) return FromAbsl(info.status(), "open table", name);
  return Core::MakeTable(core_->view().AddTable(*std::move(info)));
}

Result<Tensor> Cluster::CreateTensor(TableSpec spec) {
  const auto tensors = CreateTensors({std::move(spec)});
  if (!tensors.ok()) return tensors.status();
  return tensors->front();
}

Result<Tensor> Cluster::OpenTensor(const std::string& name) {
  auto table = OpenTable(name);
  if (!table.ok()) return table.status();
  return AsTensor(*core_, *table);
}

Result<std::vector<CreatedTable>> Cluster::CreateTables(
    std::span<const TableSpec> specs) {
  std::vector<CreatedTable> tables;
  if (specs.empty()) return tables;
  std::vector<v1::TableSpec> request(specs.size());
  for (size_t i = 0; i < specs.size(); ++i) {
    if (absl::Status bad = ToProto(specs[i], request[i]); !bad.ok()) {
      return FromAbsl(bad, "create table", specs[i].name);
    }
  }
  auto reply = core_->control().CreateTables(request, core_->Deadline({}));
  if (!reply.ok()) {
    const auto named = std::ranges::find_if(specs, [&](const TableSpec& spec) {
      return IsAboutTable(reply.status(), spec.name);
    });
    return FromAbsl(reply.status(), "create table",
                    named == specs.end() ? specs.front().name : named->name);
  }
  for (size_t i = 0; i < specs.size(); ++i) {
    const v1::CreateTableReply& one =
        i == 0 ? **reply : (*reply)->further_tables(static_cast<int>(i - 1));
    auto info = FromProto(one.table());
    if (!info.ok()) {
      return FromAbsl(info.status(), "create table", specs[i].name);
    }
    tables.push_back({Core::MakeTable(core_->view().AddTable(*std::move(info))),
                      one.created()});
  }
  return tables;
}

Result<std::vector<Tensor>> Cluster::CreateTensors(
    std::vector<TableSpec> specs) {
  for (TableSpec& spec : specs) {
    if (Status bad = CompleteTensorSpec(spec); !bad.ok()) return bad;
  }
  const auto tables = CreateTensorTables(*this, std::move(specs));
  if (!tables.ok()) return tables.status();
  std::vector<Tensor> tensors;
  for (const CreatedTable& one : *tables) {
    auto tensor = AsTensor(*core_, one.table);
    if (!tensor.ok()) return tensor.status();
    tensors.push_back(*std::move(tensor));
  }
  return tensors;
}

Result<TableInfo> Cluster::AlterTable(const std::string& name,
                                      const TableChanges& changes) {
  v1::AlterTableRequest request;
  request.set_name(name);
  ToProto(changes, request);
  auto table = core_->control().AlterTable(request, core_->Deadline({}));
  if (!table.ok()) return FromAbsl(table.status(), "alter table", name);
  auto info = FromProto(**table);
  if (!info.ok()) return FromAbsl(info.status(), "alter table", name);
  return core_->view().AddTable(*std::move(info))->info;
}

Status Cluster::DropTable(const std::string& name) {
  return FromAbsl(core_->control().DropTable(name, core_->Deadline({})),
                  "drop table", name);
}

Status Cluster::DropTables(const std::vector<std::string>& names) {
  return FromAbsl(core_->control().DropTables(names, core_->Deadline({})),
                  "drop tables");
}

std::vector<std::string> Cluster::DescribeLosses(
    const std::vector<std::string>& tables) const {
  const std::set<std::string> wanted(tables.begin(), tables.end());
  const auto is_wanted = [&wanted](const std::string& table) {
    return wanted.contains(table);
  };
  std::vector<std::string> warnings;
  core_->view().ReadState([&](const v1::ClusterState& state) {
    warnings = paramo::DescribeLosses(state, is_wanted);
  });
  return warnings;
}

Result<std::vector<TableInfo>> Cluster::ListTables() {
  auto reply = core_->control().ListTables(core_->Deadline({}));
  if (!reply.ok()) return FromAbsl(reply.status(), "list tables");
  std::vector<TableInfo> tables;
  for (const v1::Table& table : (*reply)->tables()) {
    auto info = FromProto(table);
    if (!info.ok()) return FromAbsl(info.status(), "list tables");
    tables.push_back(*std::move(info));
  }
  return tables;
}

Result<bool> Cluster::CreateJob(const JobSpec& spec) {
  v1::JobSpec request;
  ToProto(spec, request);
  auto reply = core_->control().CreateJob(request, core_->Deadline({}));
  if (!reply.ok()) {
    return FromAbsl(reply.status(), absl::StrCat("create job ", spec.name));
  }
  return (*reply)->created();
}

void Cluster::AwaitCoordinator(std::chrono::milliseconds timeout,
                               std::function<bool()> interrupted) {
  core_->control().outage_wait()->Set(absl::FromChrono(timeout),
                                      std::move(interrupted));
}

// ---- About ------------------------------------------------------------------

void Cluster::Announce(std::span<const AnnouncedKeys> parts, uint32_t keep) {
  if (core_->CheckOpen().ok()) core_->announcer().Announce(parts, keep);
}

bool Cluster::AnnouncingHelps() const {
  return core_->CheckOpen().ok() && core_->announcer().Helps();
}

Status Cluster::Flush(std::chrono::milliseconds deadline) {
  return core_->Flush(deadline);
}

uint64_t Cluster::id() const { return core_->cluster_id(); }

uint32_t Cluster::shard_count() const { return core_->shard_count(); }

std::string Cluster::name_prefix() const {
  const tls::CredentialsPtr& tls = core_->control().tls();
  return tls == nullptr ? "" : tls->Current()->identity.prefix;
}

ClusterStats Cluster::stats() const { return core_->stats(); }

}  // namespace sdk
}  // namespace paramo
