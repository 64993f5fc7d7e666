package cel

import (
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/interpreter"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A Program is a compiled CEL expression. It is immutable and safe for
// concurrent use.
type Program struct {
	env                             *Env
	compiledExpr                    interpreter.Interpretable
	referencedUnavailableAttributes []string
}

// Unavailable returns the attributes in the expression that are never available
// for any request or connection, such as the misspelled "request.hots" or the
// unsupported "upstream.num_endpoints". A subexpression that depends on one of
// them always fails. Callers should report these attributes but not reject the
// expression, because Envoy accepts it.
func (p *Program) Unavailable() []string { return p.referencedUnavailableAttributes }

// Bool reports whether the expression evaluates to true for r. It returns false
// if evaluation fails or the result is not a bool.
func (p *Program) Bool(r *telemetry.Record) bool {
	return p.eval(r) == types.True
}

// Append evaluates the expression for r and appends the result to dst,
// formatted as Envoy prints it. If evaluation fails, it appends nothing and ok
// is false.
func (p *Program) Append(dst []byte, r *telemetry.Record) (out []byte, ok bool) {
	v := p.eval(r)
	if v == nil {
		return dst, false
	}
	return appendValue(dst, v), true
}

// AppendJSON evaluates the expression for r and appends the result to dst for
// use in JSON. Numbers, bools, maps and lists are appended as JSON. Any other
// value is appended as a raw string; the second result is then true, and the
// caller must escape and quote the string. If evaluation fails, AppendJSON
// appends nothing and ok is false.
func (p *Program) AppendJSON(dst []byte, r *telemetry.Record) (out []byte, text, ok bool) {
	v := p.eval(r)
	if v == nil {
		return dst, false, false
	}
	out, text = appendJSON(dst, v)
	return out, text, true
}

// Text evaluates the expression for r and returns the result as a string,
// formatted as Envoy prints it. It returns false if evaluation fails.
func (p *Program) Text(r *telemetry.Record) (string, bool) {
	var buf [64]byte
	out, ok := p.Append(buf[:0], r)
	return string(out), ok
}

// eval evaluates the expression for r. It returns nil if evaluation fails.
func (p *Program) eval(r *telemetry.Record) (v ref.Val) {
	// cel-go panics on unexpected states, and an expression must not crash the
	// process.
	defer func() {
		if recover() != nil {
			v = nil
		}
	}()
	v = p.compiledExpr.Eval(&activation{p.env, r})
	if types.IsUnknownOrError(v) {
		return nil
	}
	return v
}
