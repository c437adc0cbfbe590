#include "server/coordinator/tables/catalogue.h"

#include <algorithm>

#include "absl/strings/str_cat.h"
#include "common/base/ids.h"
#include "common/base/limits.h"
#include "common/base/log.h"
#include "common/base/random.h"
#include "common/base/status.h"
#include "common/routing/features.h"
#include "common/routing/lineage.h"
#include "common/routing/table_error.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/control.pb.h"
#include "server/coordinator/validate.h"

namespace paramo {
namespace {

std::string KeyOf(absl::string_view table) {
  return absl::StrCat("tables/", table);
}

// An operator changes these settings while programs keep asking for the ones
// that they created the table with. Neither the budget nor the choice between
// REJECT and SKIP_ROW changes the result of a finite gradient. A program that
// asks for no budget, as a job file does, accepts any. A job file cannot ask
// for the options for stale gradients either.
void KeepOperationalSettings(const v1::Table& there, v1::TableSpec& wanted) {
  const bool altered = there.version() > 1;
  if (altered || wanted.memory_budget() == 0) {
    wanted.set_memory_budget(there.spec().memory_budget());
  }
  if (altered) {
    wanted.set_admit_after(there.spec().admit_after());
    wanted.set_expire_after_seconds(there.spec().expire_after_seconds());
    wanted.set_max_rows(there.spec().max_rows());
    if (there.spec().staleness_scaling()) wanted.set_staleness_scaling(true);
    if (wanted.delay_compensation() == 0) {
      wanted.set_delay_compensation(there.spec().delay_compensation());
    }
  }
  const v1::NonFinite& non_finite = there.spec().non_finite();
  if (altered && non_finite.policy() != v1::NonFinite::CLIP &&
      wanted.non_finite().policy() != v1::NonFinite::CLIP) {
    *wanted.mutable_non_finite() = non_finite;
  }
}

absl::Status AlterRowLimits(const v1::AlterTableRequest& request,
                            v1::TableSpec& spec) {
  if (request.has_admit_after()) spec.set_admit_after(request.admit_after());
  if (request.has_expire_after_seconds()) {
    spec.set_expire_after_seconds(request.expire_after_seconds());
  }
  if (request.has_max_rows()) spec.set_max_rows(request.max_rows());
  return NormaliseRowLimits(&spec);
}

absl::Status ValidateImported(const v1::ImportedExport& imported) {
  if (std::max(imported.table().size(), imported.snapshot().size()) <=
      kTableNameBytesMax) {
    return absl::OkStatus();
  }
  return absl::InvalidArgumentError(absl::StrCat(
      "a name in `imported` has more than ", kTableNameBytesMax, " bytes"));
}

}  // namespace

Catalogue::Catalogue(uint64_t seed_base, RuleCheck check, Changes& changes)
    : seed_base_(seed_base),
      check_(std::move(check)),
      changes_(changes),
      ids_("next/table", /*block=*/1, changes),
      dropped_(std::make_unique<v1::IdRanges>()) {}

Catalogue::~Catalogue() = default;

absl::Status Catalogue::LoadDropped(absl::string_view value) {
  if (dropped_->ParseFromString(std::string(value))) return absl::OkStatus();
  return absl::DataLossError("unreadable list of dropped tables");
}

void Catalogue::InferDropped() {
  v1::ClusterState state;
  FillState(&state);
  *dropped_ = InferDroppedTables(state);
  changes_.Reserve(kDroppedKey, dropped_->SerializeAsString());
}

absl::Status Catalogue::LoadTable(absl::string_view value) {
  auto table = std::make_unique<v1::Table>();
  if (!table->ParseFromArray(value.data(), static_cast<int>(value.size())) ||
      table->id() == 0) {
    return absl::DataLossError("unreadable table entry");
  }
  std::string name = table->spec().name();
  if (ContainsId(*dropped_, table->id())) {
    changes_.Delete(KeyOf(name));  // a crash interrupted the drop
    return absl::OkStatus();
  }
  for (auto& [other_name, other] : tables_) {
    if (other->id() != table->id()) continue;
    // A crash interrupted a rename.
    const bool stale = table->version() < other->version();
    changes_.Delete(KeyOf(stale ? name : other_name));
    if (stale) return absl::OkStatus();
    tables_.erase(tables_.find(other_name));
    break;
  }
  tables_[name] = std::move(table);
  return absl::OkStatus();
}

absl::StatusOr<const v1::Table*> Catalogue::Resolve(v1::TableSpec& wanted,
                                                    size_t added) const {
  PARAMO_RETURN_IF_ERROR(NormaliseTableSpec(check_, &wanted));
  auto it = tables_.find(wanted.name());
  if (it != tables_.end()) {
    const v1::TableSpec& there = it->second->spec();
    if (wanted.seed() == 0) wanted.set_seed(there.seed());
    KeepOperationalSettings(*it->second, wanted);
    std::string difference = DescribeDifference(there, wanted);
    if (!difference.empty()) {
      return absl::AlreadyExistsError(absl::StrCat(
          "table ", wanted.name(), " exists and differs: ", difference,
          it->second->version() > 1
              ? "; if `paramo table alter` changed it, ask for the new values "
                "or alter it back"
              : ""));
    }
    return it->second.get();
  }
  if (tables_.size() + added >= kTablesMax) {
    return absl::ResourceExhaustedError(absl::StrCat(
        "the cluster has its ", kTablesMax, " tables; drop one first"));
  }
  return static_cast<const v1::Table*>(nullptr);
}

absl::Status Catalogue::CheckBatch(
    const v1::CreateTableRequest& request) const {
  std::set<std::string> names;
  size_t added = 0;
  const auto check = [&](v1::TableSpec spec) -> absl::Status {
    if (!names.insert(spec.name()).second) {
      return absl::InvalidArgumentError("the request names it twice");
    }
    PARAMO_ASSIGN_OR_RETURN(const v1::Table* existing, Resolve(spec, added));
    added += existing == nullptr ? 1 : 0;
    return absl::OkStatus();
  };
  PARAMO_RETURN_IF_ERROR(
      AboutTable(check(request.spec()), request.spec().name()));
  for (const v1::TableSpec& spec : request.further_specs()) {
    PARAMO_RETURN_IF_ERROR(AboutTable(check(spec), spec.name()));
  }
  return absl::OkStatus();
}

absl::StatusOr<bool> Catalogue::Create(const v1::TableSpec& spec,
                                       v1::Table* table) {
  v1::TableSpec wanted = spec;
  PARAMO_ASSIGN_OR_RETURN(const v1::Table* existing,
                          Resolve(wanted, /*added=*/0));
  if (existing != nullptr) {
    *table = *existing;
    return false;
  }
  table->set_id(static_cast<TableId>(ids_.Take()));
  table->set_version(1);
  if (wanted.seed() == 0) wanted.set_seed(Mix64(seed_base_ + table->id()) | 1);
  *table->mutable_spec() = std::move(wanted);
  tables_[table->spec().name()] = std::make_unique<v1::Table>(*table);
  Store(*table);
  return true;
}

absl::StatusOr<v1::Table*> Catalogue::Find(absl::string_view name) const {
  PARAMO_RETURN_IF_ERROR(ValidateName("table name", name));
  auto it = tables_.find(std::string(name.data(), name.size()));
  if (it != tables_.end()) return it->second.get();
  return absl::NotFoundError(
      absl::StrCat("no table is named ", name,
                   "; `paramo table list` shows those there are"));
}

absl::Status Catalogue::Describe(absl::string_view name,
                                 v1::Table* table) const {
  PARAMO_ASSIGN_OR_RETURN(v1::Table * found, Find(name));
  *table = *found;
  return absl::OkStatus();
}

absl::Status Catalogue::Alter(const v1::AlterTableRequest& request,
                              v1::Table* table) {
  PARAMO_ASSIGN_OR_RETURN(v1::Table * found, Find(request.name()));
  if (!request.has_rule() && !request.has_non_finite() &&
      !request.has_clipping() && !request.has_schedule() &&
      !request.has_staleness_scaling() && !request.has_delay_compensation() &&
      !request.has_memory_budget() && !request.has_imported() &&
      !AltersRowLimits(request)) {
    return absl::InvalidArgumentError(
        "nothing to alter: set rule, non_finite, clipping, schedule, "
        "staleness_scaling, delay_compensation, memory_budget, admit_after, "
        "expire_after_seconds or max_rows");
  }
  v1::TableSpec spec = found->spec();
  if (request.has_rule()) {
    PARAMO_ASSIGN_OR_RETURN(std::string slots_now,
                            NormaliseRule(check_, spec.mutable_rule()));
    *spec.mutable_rule() = request.rule();
    PARAMO_ASSIGN_OR_RETURN(std::string slots,
                            NormaliseRule(check_, spec.mutable_rule()));
    if (slots != slots_now) {
      return absl::FailedPreconditionError(absl::StrCat(
          "rule ", spec.rule().name(), " keeps these slots in a row: ", slots,
          "; the rows of ", request.name(), " have: ", slots_now,
          ". Rows cannot change their layout; create another table"));
    }
  }
  if (request.has_non_finite()) {
    PARAMO_RETURN_IF_ERROR(ValidateNonFinite(request.non_finite()));
    *spec.mutable_non_finite() = request.non_finite();
  }
  if (request.has_clipping()) *spec.mutable_clipping() = request.clipping();
  if (request.has_schedule()) *spec.mutable_schedule() = request.schedule();
  if (request.has_staleness_scaling()) {
    spec.set_staleness_scaling(request.staleness_scaling());
  }
  if (request.has_delay_compensation()) {
    spec.set_delay_compensation(request.delay_compensation());
  }
  if (request.has_memory_budget()) {
    spec.set_memory_budget(request.memory_budget());
  }
  PARAMO_RETURN_IF_ERROR(ValidateGradientOptions(spec));
  PARAMO_RETURN_IF_ERROR(ValidateImported(request.imported()));
  PARAMO_RETURN_IF_ERROR(AlterRowLimits(request, spec));
  bool changed = !DescribeDifference(found->spec(), spec).empty();
  if (changed) {
    *found->mutable_spec() = std::move(spec);
    found->set_version(found->version() + 1);
  }
  if (request.has_imported() && request.imported().SerializeAsString() !=
                                    found->imported().SerializeAsString()) {
    *found->mutable_imported() = request.imported();
    changed = true;
  }
  if (changed) Store(*found);
  *table = *found;
  return absl::OkStatus();
}

absl::Status Catalogue::Drop(absl::string_view name, TableId id) {
  const absl::StatusOr<v1::Table*> found = Find(name);
  const bool meant = found.ok() && (id == 0 || (*found)->id() == id);
  if (!meant && (found.ok() || absl::IsNotFound(found.status()))) {
    if (id != 0 && id <= ids_.last()) return absl::OkStatus();
    return absl::NotFoundError(absl::StrCat("there is no table ", name));
  }
  PARAMO_RETURN_IF_ERROR(found.status());
  std::string key = (*found)->spec().name();
  InsertId(*dropped_, (*found)->id());
  changes_.Reserve(kDroppedKey, dropped_->SerializeAsString());
  tables_.erase(key);
  changes_.Delete(KeyOf(key));
  changes_.MarkStateChanged();
  return absl::OkStatus();
}

void Catalogue::Rename(const std::string& from, const std::string& to) {
  Drop(to).IgnoreError();  // NOT_FOUND if the name is free
  v1::Table& table = *(tables_[to] = std::move(tables_.extract(from).mapped()));
  table.mutable_spec()->set_name(to);
  table.set_version(table.version() + 1);
  // A large step takes several transactions, so the new entry goes first.
  changes_.Reserve(KeyOf(to), table.SerializeAsString());
  changes_.Delete(KeyOf(from));
  changes_.MarkStateChanged();
}

void Catalogue::Store(const v1::Table& table) {
  changes_.Put(KeyOf(table.spec().name()), table.SerializeAsString());
  changes_.MarkStateChanged();
}

void Catalogue::FillState(v1::ClusterState* state) const {
  for (const auto& [name, table] : tables_) *state->add_tables() = *table;
  *state->mutable_dropped_tables() = *dropped_;
  state->set_newest_table(static_cast<TableId>(ids_.last()));
}

void Catalogue::FillList(v1::ListTablesReply* reply) const {
  for (const auto& [name, table] : tables_) *reply->add_tables() = *table;
}

}  // namespace paramo
