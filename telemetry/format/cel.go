package format

import (
	"errors"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// compileCEL compiles %CEL(expression)%, or the JSON form of
// %TYPED_CEL(expression)% if typed is true. A typed result keeps its type in
// JSON, whereas %CEL% always produces a string.
func compileCEL(p formatToken, o Options, typed bool) (operator, error) {
	if strings.TrimSpace(p.arg) == "" {
		return nil, errors.New("requires an expression in parentheses")
	}
	env := o.CEL
	if env == nil {
		env = cel.NewEnv(nil)
	}
	program, err := env.Compile(p.arg)
	if err != nil {
		if o.Report == nil {
			return nil, err
		}
		o.Report("%" + p.command + "% " + configwarning.InvalidOperator + err.Error())
		return absentOperator, nil
	}
	for _, name := range program.Unavailable() {
		if o.Report == nil {
			return nil, fmt.Errorf("%q: attribute %s %s", p.arg, name, configwarning.IsUnsupported)
		}
		o.Report(fmt.Sprintf("%%%s%%: attribute %s %s and is always unset", p.command, name, configwarning.IsUnsupported))
	}
	if strings.Contains(p.arg, telemetry.AuthzNamespace) {
		o.want(telemetry.WantReasons)
	}
	return func(dst []byte, r *record) ([]byte, valueKind) {
		if !typed {
			if out, ok := program.Append(dst, r); ok {
				return out, kindString
			}
			return dst, kindAbsent
		}
		out, isText, ok := program.AppendJSON(dst, r)
		switch {
		case !ok:
			return dst, kindAbsent
		case isText:
			return out, kindString
		}
		return out, kindRawJSON
	}, nil
}
