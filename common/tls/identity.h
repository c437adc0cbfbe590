// The identity that a certificate's common name states: role[:name[:prefix]].
#pragma once

#include <cstdint>
#include <string>

#include "absl/status/statusor.h"
#include "absl/strings/string_view.h"

namespace paramo::tls {

// One bit each, so that a set of roles is their union.
enum Role : unsigned {
  kAnonymous = 0,  // a connection without TLS
  kNode = 1,
  kAdmin = 2,
  kTrainer = 4,
  kReader = 8,
  kSite = 16,
};

// The DNS name in every node certificate. Clients verify it instead of the
// host name, because servers change their addresses.
inline constexpr char kNodeDnsName[] = "paramo-node";

// The only tables that a node may use as a client. The coordinator keeps
// federated models in them.
inline constexpr char kNodeTablePrefix[] = "federated.";

// A session id ends in this many bits of its owner's hash, so servers check
// ownership without any state that a failover could lose.
inline constexpr int kSessionOwnerBits = 24;

// The anonymous identity passes every check.
struct Identity {
  Role role = kAnonymous;
  std::string name = {};
  std::string prefix = {};

  // Errors: INVALID_ARGUMENT with the expected form
  static absl::StatusOr<Identity> Parse(absl::string_view common_name);
  static const Identity& Anonymous();

  bool authenticated() const { return role != kAnonymous; }
  std::string ToString() const;

  // The prefix of all tables, jobs and groups that this identity may use.
  absl::string_view scope() const;
  // Errors: PERMISSION_DENIED  `resource` does not start with scope()
  absl::Status CheckName(absl::string_view resource) const;

  // The low kSessionOwnerBits of this identity's sessions. Equal for all nodes.
  uint64_t ComputeSessionOwner() const;
  // Errors: PERMISSION_DENIED  `session` was opened by another identity
  absl::Status CheckSession(uint64_t session) const;
};

// For example "admin or trainer".
std::string RoleNames(unsigned roles);

}  // namespace paramo::tls
