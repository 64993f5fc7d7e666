package metrics

import (
	"bytes"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// A statsExpression is a CEL expression from the stats configuration. It
// computes either a label value or the condition of a rule.
type statsExpression struct {
	celSource          string
	isBooleanCondition bool
	program            *cel.Program
}

// A celExpressionList holds the CEL expressions that one istio.stats
// configuration uses for custom labels and match conditions. Each expression is
// evaluated once per request or connection. The results are part of the key for
// finding the time series to update.
type celExpressionList []statsExpression

// celTrueAsString is the string that [celExpressionList.evaluate] produces for
// a match condition that is true.
const celTrueAsString = "true"

// maxLabelValueBytes limits the length of an expression's value, so that a
// client cannot exhaust memory with label values of 60 KiB. Envoy has no such
// limit. Names, hosts and paths that make useful labels are shorter.
const maxLabelValueBytes = 256

// add returns the index of the CEL expression source in the list. If the
// expression is not in the list yet, add compiles and appends it. In that case,
// the result unavailable lists the attributes that the expression uses but the
// proxy does not support. Set condition if the expression is a match condition
// rather than a label value.
func (e *celExpressionList) add(
	source string, condition bool, env *cel.Env,
) (index int, unavailable []string, err error) {
	for i, known := range *e {
		if known.celSource == source && known.isBooleanCondition == condition {
			return i, nil, nil
		}
	}
	program, err := env.Compile(source)
	if err != nil {
		return 0, nil, err
	}
	*e = append(*e, statsExpression{source, condition, program})
	return len(*e) - 1, program.Unavailable(), nil
}

func (e celExpressionList) sourceStrings() (out []string) {
	for i := range e {
		out = append(out, e[i].celSource)
	}
	return out
}

// evaluate evaluates all expressions for r and returns their values joined by
// celResultSeparator. A label expression that fails has the value "unknown", as
// in Istio.
func (e celExpressionList) evaluate(r *telemetry.Record) string {
	var stack [256]byte
	out := stack[:0]
	for i := range e {
		if i > 0 {
			out = append(out, celResultSeparator)
		}
		if e[i].isBooleanCondition {
			if e[i].program.Bool(r) {
				out = append(out, celTrueAsString...)
			}
			continue
		}
		start := len(out)
		var ok bool
		if out, ok = e[i].program.Append(out, r); !ok {
			out = append(out, unknownLabelValue...)
		}
		if bytes.ContainsAny(out[start:], "=.") { // it may be a path with a credential
			out = append(out[:start], redact.MaskCredentials(string(out[start:]), r.TokenParams()...)...)
		}
		out = out[:start+min(len(out)-start, maxLabelValueBytes)]
		for j := start; j < len(out); j++ {
			if out[j] == celResultSeparator {
				out[j] = '?'
			}
		}
	}
	return string(out)
}

// celResultSeparator separates the values that evaluate returns. It is a byte
// that cannot occur in a header or a path.
const celResultSeparator = 0

func splitCELResults(values string) []string {
	return strings.Split(values, string(rune(celResultSeparator)))
}
