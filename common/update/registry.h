// The arithmetic for each rule of common/rules/rule_table.h.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <utility>

#include "common/update/rule.h"

namespace paramo {

// Every parameter of the rule, checked, defaults filled in.
using RuleParamValues = std::map<std::string, double>;

using RuleFactory = std::unique_ptr<Rule>(const RuleInfo& info,
                                          const RuleParamValues& values);

RuleFactory MakeAdagradRule;
RuleFactory MakeAdamRule;
RuleFactory MakeAdamwRule;
RuleFactory MakeFtrlRule;
RuleFactory MakeMomentumRule;
RuleFactory MakeNesterovRule;
RuleFactory MakePartialRowwiseAdamRule;
RuleFactory MakeRmspropRule;
RuleFactory MakeRowwiseAdagradRule;
RuleFactory MakeSgdRule;
RuleFactory MakeUncorrectedAdamRule;

inline constexpr std::pair<const char*, RuleFactory*> kRuleFactories[] = {
    {"adagrad", MakeAdagradRule},
    {"adam", MakeAdamRule},
    {"adamw", MakeAdamwRule},
    {"ftrl", MakeFtrlRule},
    {"momentum", MakeMomentumRule},
    {"nesterov", MakeNesterovRule},
    {"partial_rowwise_adam", MakePartialRowwiseAdamRule},
    {"rmsprop", MakeRmspropRule},
    {"rowwise_adagrad", MakeRowwiseAdagradRule},
    {"sgd", MakeSgdRule},
    {"uncorrected_adam", MakeUncorrectedAdamRule},
};

// It trains nothing, so the registry does not list it.
std::unique_ptr<Rule> MakeLatestRule();

}  // namespace paramo
