// The result of `paramo demo`, as text and as JSON.
#pragma once

#include <string>

#include "client/cli/demo/demo_options.h"
#include "client/cli/demo/demo_run.h"

namespace paramo::cli {

// One JSON object on one line. It has the same keys after a failed run.
std::string ResultJson(const DemoOptions& options, const DemoResult& result);

// A summary whose last line is PASS or FAIL.
std::string Verdict(const DemoOptions& options, const DemoResult& result);

// What the user can do after a demo that passed or failed.
std::string NextSteps(bool pass);

}  // namespace paramo::cli
