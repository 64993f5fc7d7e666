package cel

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/functions"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/interpreter"
)

// regexFunctions holds the regular expression functions that Envoy adds to the
// CEL standard library. They let a metric label use only the low-cardinality
// part of a path, for example re.capture(request.url_path, '/(v[0-9]+)/.*').
var regexFunctions = map[string]func(re *regexp.Regexp, values []ref.Val) ref.Val{
	// re.extract(text, expression, rewrite) returns rewrite with the groups of
	// the first match substituted. \1 is the first group and \0 is the whole
	// match.
	"re.extract": func(re *regexp.Regexp, values []ref.Val) ref.Val {
		rewrite, ok := values[len(values)-1].(types.String)
		if len(values) != 3 || !ok {
			return types.NoSuchOverloadErr()
		}
		return evalFromCaptureGroups(re, values, func(group func(int) string) ref.Val {
			return expandRewrite(string(rewrite), re.NumSubexp(), group)
		})
	},
	// re.capture(text, expression) returns the first group. The expression must
	// match the whole text.
	"re.capture": func(re *regexp.Regexp, values []ref.Val) ref.Val {
		return evalFromCaptureGroups(re, values, func(group func(int) string) ref.Val {
			return types.String(group(1))
		})
	},
	// re.captureN(text, expression) returns a map of all groups, keyed by name,
	// or by number for unnamed groups.
	"re.captureN": func(re *regexp.Regexp, values []ref.Val) ref.Val {
		return evalFromCaptureGroups(re, values, func(group func(int) string) ref.Val {
			groups := map[string]string{}
			for i, name := range re.SubexpNames()[1:] {
				if name == "" {
					name = strconv.Itoa(i + 1)
				}
				groups[name] = group(i + 1)
			}
			return types.DefaultTypeAdapter.NativeToValue(groups)
		})
	},
}

// evalFromCaptureGroups matches the regular expression re against the string
// values[0]. It returns the value that the callback fromGroups computes from
// the capture groups. It returns a CEL error if values[0] is not a string or
// does not match.
func evalFromCaptureGroups(
	re *regexp.Regexp, values []ref.Val, fromGroups func(group func(int) string) ref.Val,
) ref.Val {
	text, ok := values[0].(types.String)
	if !ok {
		return types.NoSuchOverloadErr()
	}
	at := re.FindStringSubmatchIndex(string(text))
	if at == nil {
		return types.NewErr("%q does not match", re)
	}
	return fromGroups(func(i int) string {
		if at[2*i] < 0 { // the group did not participate
			return ""
		}
		return string(text[at[2*i]:at[2*i+1]])
	})
}

func expandRewrite(rewrite string, groups int, group func(int) string) ref.Val {
	var out strings.Builder
	for {
		plain, rest, more := strings.Cut(rewrite, `\`)
		out.WriteString(plain)
		switch {
		case !more:
			return types.String(out.String())
		case strings.HasPrefix(rest, `\`):
			out.WriteByte('\\')
		case rest != "" && rest[0] >= '0' && int(rest[0]-'0') <= groups:
			out.WriteString(group(int(rest[0] - '0')))
		default:
			return types.NewErr(`in the rewrite string, \ must be followed by the number of a capture group`)
		}
		rewrite = rest[1:]
	}
}

// compileRegex compiles the pattern argument of the named regex function. For
// every function except re.extract, the pattern must contain a capture group
// and is anchored to match the whole input.
func compileRegex(function, expression string) (*regexp.Regexp, error) {
	re, err := regexp.Compile(expression)
	if err != nil || function == "re.extract" {
		return re, err
	}
	if re.NumSubexp() == 0 {
		return nil, fmt.Errorf("%s: %q has no capture group", function, expression)
	}
	return regexp.Compile(`\A(?:` + expression + `)\z`)
}

// addRegexFunctions registers regexFunctions with d. It returns the
// optimizations that compile a constant pattern once instead of on every
// evaluation.
func addRegexFunctions(d interpreter.Dispatcher) (optimizations []*interpreter.RegexOptimization, err error) {
	for name, apply := range regexFunctions {
		err = d.Add(&functions.Overload{
			Operator: name,
			Function: func(values ...ref.Val) ref.Val {
				if len(values) < 2 {
					return types.NoSuchOverloadErr()
				}
				expression, ok := values[1].(types.String)
				if !ok {
					return types.NoSuchOverloadErr()
				}
				re, err := compileRegex(name, string(expression))
				if err != nil {
					return types.WrapErr(err)
				}
				return apply(re, values)
			},
		})
		if err != nil {
			return nil, err
		}
		optimizations = append(optimizations, &interpreter.RegexOptimization{
			Function:   name,
			RegexIndex: 1,
			Factory: func(
				call interpreter.InterpretableCall, expression string,
			) (interpreter.InterpretableCall, error) {
				re, err := compileRegex(name, expression)
				if err != nil {
					return nil, err
				}
				return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(),
					func(values ...ref.Val) ref.Val {
						return apply(re, values)
					}), nil
			},
		})
	}
	return optimizations, nil
}
