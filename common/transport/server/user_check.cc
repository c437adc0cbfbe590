#include "common/transport/server/user_check.h"

#include <grp.h>
#include <pwd.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdint>
#include <fstream>
#include <limits>
#include <utility>
#include <vector>

#include "absl/strings/numbers.h"
#include "absl/strings/str_cat.h"
#include "common/base/log.h"
#include "common/base/status.h"

namespace paramo {
namespace {

// For the strings of one entry of the user database. A group's entry lists all
// its members, so that buffer grows.
constexpr size_t kUserEntryBytes = size_t{16} << 10;

struct UserAccount {
  std::string name;
  gid_t primary_group = 0;
};

std::optional<UserAccount> FindUserAccount(uid_t user) {
  std::vector<char> strings(kUserEntryBytes);
  passwd entry = {};
  passwd* found = nullptr;
  ::getpwuid_r(user, &entry, strings.data(), strings.size(), &found);
  if (found == nullptr) return std::nullopt;
  return UserAccount{entry.pw_name, entry.pw_gid};
}

bool IsGroupMember(uid_t user, gid_t group) {
  const std::optional<UserAccount> account = FindUserAccount(user);
  if (!account.has_value()) return false;
  const char* name = account->name.c_str();
  std::vector<gid_t> groups(1);
  int count = 1;
  if (::getgrouplist(name, account->primary_group, groups.data(), &count) < 0) {
    groups.resize(count);
    if (::getgrouplist(name, account->primary_group, groups.data(), &count) <
        0) {
      return false;
    }
  }
  groups.resize(count);
  return std::ranges::contains(groups, group);
}

// The initial namespace maps all users in one line. In any other, the kernel
// reports the unmapped users as nobody.
bool IsInUserNamespace() {
  std::ifstream map("/proc/self/uid_map");
  uint64_t inside = 0;
  uint64_t outside = 0;
  uint64_t count = 0;
  return map >> inside >> outside >> count &&
         count != std::numeric_limits<uid_t>::max();
}

std::string DescribeAllowedUsers(uid_t own_user, const std::string& group) {
  std::string text = "the local user root";
  if (own_user != 0) {
    const std::optional<UserAccount> account = FindUserAccount(own_user);
    text = absl::StrCat(
        "the local users ",
        account.has_value() ? account->name : absl::StrCat(own_user),
        " and root");
  }
  if (!group.empty()) absl::StrAppend(&text, ", and the group ", group);
  if (IsInUserNamespace()) {
    absl::StrAppend(&text, ", as far as its user namespace maps them");
  }
  return text;
}

}  // namespace

absl::StatusOr<gid_t> FindUserGroup(const std::string& group) {
  if (gid_t number = 0; absl::SimpleAtoi(group, &number)) return number;
  std::vector<char> strings(kUserEntryBytes);
  struct group entry = {};
  struct group* found = nullptr;
  while (::getgrnam_r(group.c_str(), &entry, strings.data(), strings.size(),
                      &found) == ERANGE) {
    strings.resize(2 * strings.size());
  }
  if (found != nullptr) return entry.gr_gid;
  return absl::InvalidArgumentError(
      absl::StrCat("--allow-group: this host has no group ", Printable(group),
                   "; create it with groupadd, or name another"));
}

absl::StatusOr<UserCheck> UserCheck::Make(const AllowedUsers& users,
                                          const tls::CredentialsPtr& tls,
                                          int listener) {
  UserCheck check;
  if (users.everyone || tls != nullptr) return check;
  if (!users.group.empty()) {
    PARAMO_ASSIGN_OR_RETURN(check.group_, FindUserGroup(users.group));
  }
  absl::StatusOr<SocketOwners> owners = SocketOwners::Open(listener);
  if (absl::IsUnimplemented(owners.status())) {
    return absl::FailedPreconditionError(absl::StrCat(
        owners.status().message(),
        ", so every local user could read and change parameters. Use TLS "
        "(docs/operate/security.md), or pass --insecure-listen if all users "
        "of this machine are trusted"));
  }
  PARAMO_RETURN_IF_ERROR(owners.status());
  check.owners_ = *std::move(owners);
  check.own_user_ = ::geteuid();
  check.allowed_ = DescribeAllowedUsers(check.own_user_, users.group);
  return check;
}

UserCheck::Verdict UserCheck::Judge(int socket) const {
  if (!owners_.has_value()) return Verdict::kAllowed;
  const std::optional<uid_t> user = owners_->FindPeer(socket);
  if (!user.has_value()) return Verdict::kUnknown;
  const bool is_allowed = *user == own_user_ || *user == 0 ||
                          (group_.has_value() && IsGroupMember(*user, *group_));
  return is_allowed ? Verdict::kAllowed : Verdict::kOtherUser;
}

}  // namespace paramo
