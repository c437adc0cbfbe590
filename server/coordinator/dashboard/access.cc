#include "server/coordinator/dashboard/access.h"

#include <openssl/crypto.h>

#include <algorithm>
#include <filesystem>

#include "absl/strings/ascii.h"
#include "absl/strings/escaping.h"
#include "absl/strings/match.h"
#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/status.h"
#include "common/config/file.h"

namespace paramo {
namespace {

// Guesses are not rate-limited, so a short password would not last.
constexpr size_t kDashboardPasswordBytesMin = 12;
constexpr size_t kDashboardPasswordBytesMax = 1024;

absl::StatusOr<std::string> ReadDashboardPassword(const std::string& file) {
  if (std::error_code error; std::filesystem::is_other(file, error)) {
    return absl::InvalidArgumentError("expected a regular file");
  }
  PARAMO_ASSIGN_OR_RETURN(const std::string text,
                          ReadFileUpTo(file, kDashboardPasswordBytesMax));
  const absl::string_view password =
      absl::StripAsciiWhitespace(absl::StripPrefix(text, "\xEF\xBB\xBF"));
  if (password.size() < kDashboardPasswordBytesMin ||
      std::ranges::any_of(password, absl::ascii_iscntrl)) {
    return absl::InvalidArgumentError(
        absl::StrCat("expected one line of UTF-8 text with at least ",
                     kDashboardPasswordBytesMin, " characters"));
  }
  return std::string(password);
}

// HTTP Basic authentication (RFC 7617), with any user name.
bool CarriesPassword(absl::string_view header, const std::string& password) {
  constexpr absl::string_view kScheme = "Basic ";
  std::string given;
  if (!absl::StartsWithIgnoreCase(header, kScheme) ||
      !absl::Base64Unescape(header.substr(kScheme.size()), &given)) {
    return false;
  }
  given.erase(0, given.find(':') + 1);
  return given.size() == password.size() &&
         CRYPTO_memcmp(given.data(), password.data(), given.size()) == 0;
}

// Otherwise a web site could read the dashboard through a visitor's browser, by
// resolving its own name to 127.0.0.1.
bool IsLoopbackHostHeader(const std::string& host) {
  absl::StatusOr<Address> address = ParseAddress(host);
  if (!address.ok()) address = ParseAddress(host + ":80");
  return address.ok() && IsLoopback(*address);
}

}  // namespace

absl::Status CheckDashboardAccess(const Address& listen,
                                  const std::string& password_file) {
  if (!password_file.empty()) {
    return Annotate(ReadDashboardPassword(password_file).status(),
                    "--dashboard-password-file");
  }
  if (IsLoopback(listen)) return absl::OkStatus();
  return absl::FailedPreconditionError(absl::StrCat(
      "other machines can reach --dashboard-listen ", listen.ToString(),
      "; add --dashboard-password-file FILE, or listen on 127.0.0.1"));
}

std::optional<HttpResponse> RefuseDashboardRequest(
    const HttpRequest& request, const std::string& password_file) {
  if (password_file.empty()) {
    if (IsLoopbackHostHeader(request.host)) return std::nullopt;
    return HttpResponse{403,
                        "without --dashboard-password-file, the dashboard must "
                        "be opened as localhost or 127.0.0.1\n"};
  }
  const auto password = ReadDashboardPassword(password_file);
  if (!password.ok()) {
    return HttpResponse{503, "--dashboard-password-file is unusable\n"};
  }
  if (CarriesPassword(request.authorization, *password)) return std::nullopt;
  return HttpResponse{
      .status = 401,
      .body = "the dashboard needs its password, with any user name\n",
      .headers = {
          {"WWW-Authenticate", R"(Basic realm="Paramo", charset="UTF-8")"}}};
}

}  // namespace paramo
