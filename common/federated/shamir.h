// Secret sharing (Shamir 1979), byte by byte over GF(256). Secrets and shares
// have kSecretBytes each.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <vector>

namespace paramo::federated {

// Returns `count` < 256 shares, of which any `threshold` determine the secret.
std::vector<std::string> SplitSecret(const std::string& secret, size_t count,
                                     size_t threshold);

// `shares` are keyed by their position in the result of SplitSecret.
std::string CombineShares(const std::map<size_t, std::string>& shares);

}  // namespace paramo::federated
