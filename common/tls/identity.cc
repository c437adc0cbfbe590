#include "common/tls/identity.h"

#include <algorithm>
#include <bit>
#include <utility>
#include <vector>

#include "absl/strings/ascii.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "common/base/log.h"
#include "common/hash/name_key.h"
#include "common/routing/erasure_log.h"

namespace paramo::tls {
namespace {

constexpr size_t kCommonNameBytesMax = 64;  // RFC 5280, ub-common-name
constexpr uint64_t kOwnerMask = (uint64_t{1} << kSessionOwnerBits) - 1;

constexpr std::pair<Role, const char*> kRoles[] = {{kNode, "node"},
                                                   {kAdmin, "admin"},
                                                   {kTrainer, "trainer"},
                                                   {kReader, "reader"},
                                                   {kSite, "site"}};

bool IsIdentityCharacter(char c) {
  return absl::ascii_islower(c) || absl::ascii_isdigit(c) ||
         absl::StrContains("._-:", c);
}

}  // namespace

absl::StatusOr<Identity> Identity::Parse(absl::string_view common_name) {
  const auto invalid = [&](const char* cause) {
    return absl::InvalidArgumentError(
        absl::StrCat("common name `", Printable(common_name, 80),
                     "` is not ROLE[:NAME[:PREFIX]]: ", cause));
  };
  if (common_name.size() > kCommonNameBytesMax ||
      !std::ranges::all_of(common_name, IsIdentityCharacter)) {
    return invalid("use at most 64 characters of a-z 0-9 . _ -");
  }
  std::vector<std::string> parts = absl::StrSplit(common_name, ':');
  if (parts.size() > 3) return invalid("it has more than three parts");
  // A template that left out the prefix must not grant access to everything.
  if (parts.back().empty()) return invalid("its last part is empty");
  parts.resize(3);
  for (const auto& [role, role_name] : kRoles) {
    if (parts[0] != role_name) continue;
    if (role == kNode && !parts[2].empty()) {
      return invalid("a node cannot have a prefix");
    }
    return Identity{role, parts[1], parts[2]};
  }
  return invalid("the role must be node, admin, trainer, reader or site");
}

const Identity& Identity::Anonymous() {
  static const auto* const anonymous = new Identity;
  return *anonymous;
}

std::string Identity::ToString() const {
  if (!authenticated()) return "anonymous";
  std::string text = RoleNames(role);
  if (!name.empty() || !prefix.empty()) absl::StrAppend(&text, ":", name);
  if (!prefix.empty()) absl::StrAppend(&text, ":", prefix);
  return text;
}

absl::string_view Identity::scope() const {
  if (role == kNode) return kNodeTablePrefix;
  return prefix;
}

absl::Status Identity::CheckName(absl::string_view resource) const {
  // These tables hold the updates of individual sites.
  if (absl::StartsWith(resource, kNodeTablePrefix) &&
      ((role & ~(kNode | kAdmin)) != 0 || !prefix.empty())) {
    return absl::PermissionDeniedError(
        absl::StrCat(ToString(), " may not use names that start with `",
                     kNodeTablePrefix, "`, which are reserved"));
  }
  if (absl::StartsWith(resource, scope())) return absl::OkStatus();
  // The coordinator copies these tables to the stores.
  if (role == kNode && IsErasureLogName({resource.data(), resource.size()})) {
    return absl::OkStatus();
  }
  return absl::PermissionDeniedError(
      absl::StrCat(ToString(), " may use only names that start with `", scope(),
                   "`, not `", Printable(resource, 128), "`"));
}

uint64_t Identity::ComputeSessionOwner() const {
  if (role == kNode) return 0;
  return (role + NameKey(name) + std::rotl(NameKey(prefix), 32)) & kOwnerMask;
}

absl::Status Identity::CheckSession(uint64_t session) const {
  if (!authenticated() || (session & kOwnerMask) == ComputeSessionOwner()) {
    return absl::OkStatus();
  }
  return absl::PermissionDeniedError(
      absl::StrCat("session ", session, " was not opened by ", ToString()));
}

std::string RoleNames(unsigned roles) {
  std::vector<absl::string_view> names;
  for (const auto& [role, name] : kRoles) {
    if ((roles & role) != 0) names.emplace_back(name);
  }
  return absl::StrJoin(names, " or ");
}

}  // namespace paramo::tls
