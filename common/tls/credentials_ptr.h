// For headers that only pass credentials on.
#pragma once

#include <memory>
#include <string>

namespace paramo::tls {

class Credentials;
struct Material;

// Shared by all listeners and channels of one server or client. Null selects
// plaintext.
using CredentialsPtr = std::shared_ptr<Credentials>;

// Empty for null.
std::string DirectoryOf(const CredentialsPtr& credentials);

}  // namespace paramo::tls
