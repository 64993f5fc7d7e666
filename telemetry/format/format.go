package format

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
)

// kind says what an operator has appended.
type valueKind uint8

const (
	kindAbsent  valueKind = iota // nothing: the value is not there
	kindString                   // text, to be quoted in JSON
	kindRawJSON                  // a JSON value already: a number, a struct
)

// operator appends one value of a record to dst.
type operator func(dst []byte, r *telemetry.Record) ([]byte, valueKind)

// Options are what formats take from the process. The zero value is usable.
type Options struct {
	// Env looks up %ENVIRONMENT(X)%. nil: every variable is absent.
	Env func(name string) (string, bool)
	// Hostname is what %HOSTNAME% prints. Empty: absent.
	Hostname string
	// CEL compiles %CEL(…)%. nil: an environment of the format's own, which knows no node.
	CEL *cel.Env
	// Find, if set, makes what finds the first line of a header, by its name in lower case, in any headers, nil included: quicker than
	// by name, or nil where it knows no quicker way.
	Find func(name string) func(telemetry.Headers) (value string, ok bool)
	// Report, if set, is told of each operator that Envoy knows and that has no value here, in a note that names it; such an
	// operator is then absent in the output. If nil it is an error, like an operator that nobody knows.
	Report func(note string)
	// Partial makes notes to Report of errors, too: an operator that nobody knows, or whose argument makes no sense, is then absent in
	// the output, and a percent sign that begins none is printed. Access logs set it: a column that is empty, and reported, is better than
	// a listener that is refused.
	Partial bool
	// Want, if set, is told what a format asks for that is not found out for every request.
	Want func(telemetry.Details)
	// OmitEmpty prints nothing instead of "-" for an absent value (SubstitutionFormatString.omit_empty_values).
	OmitEmpty bool
}

func (o *Options) requestDetails(d telemetry.Details) {
	if o.Want != nil {
		o.Want(d)
	}
}

// Format is a compiled format string. It is immutable and may be used by any number of goroutines.
type Format struct {
	ops       []operator
	steps     []formatStep // the same, with the plain text where it is; tail is what follows the last operator
	tail      string
	jsonOp    operator // of a format that is one operator: its value in JSON
	constant  string   // the whole text, if there is no operator in it
	isConst   bool
	omitEmpty bool
}

// step is an operator with the plain text before it.
type formatStep struct {
	prefix    string
	getString stringGetter // in place of the operator, where there is one: that saves a call for each
	op        operator
}

// Compile translates a format string. The error names the operator that is unknown or malformed.
func Compile(s string, o Options) (*Format, error) {
	var onStrayPercent func(error)
	if o.Partial {
		onStrayPercent = func(err error) { o.Report(err.Error() + "; the percent sign is printed literally") }
	}
	parts, err := tokenize(s, onStrayPercent)
	if err != nil {
		return nil, err
	}
	f := &Format{omitEmpty: o.OmitEmpty}
	for _, p := range parts {
		if p.command == "" {
			f.ops = append(f.ops, constantOperator(p.text))
			f.tail = p.text // two of these never follow each other
			continue
		}
		op, err := compileCommand(p, o)
		if err != nil {
			if !o.Partial {
				return nil, fmt.Errorf("operator %%%s%%: %w", p.text, err)
			}
			o.Report(fmt.Sprintf("operator %%%s%% prints nothing: %v", p.text, err))
			op = compiledCommand{textOp: appendAbsent, jsonOp: appendAbsent}
		}
		f.ops, f.jsonOp = append(f.ops, op.textOp), op.jsonOp
		f.steps, f.tail = append(f.steps, formatStep{f.tail, op.getString, op.textOp}), ""
	}
	switch {
	case len(parts) == 0:
		f.isConst = true
	case len(parts) == 1 && parts[0].command == "":
		f.isConst, f.constant = true, parts[0].text
	}
	return f, nil
}

// Constant is the text of a format without operators; ok is false when there are any.
func (f *Format) Constant() (s string, ok bool) { return f.constant, f.isConst }

// Append adds the line to dst. Absent values print as "-", or as nothing with OmitEmpty.
func (f *Format) Append(dst []byte, r *telemetry.Record) []byte {
	for i := range f.steps {
		s := &f.steps[i]
		if len(s.prefix) == 1 { // a blank, mostly: no call for a single byte
			dst = append(dst, s.prefix[0])
		} else {
			dst = append(dst, s.prefix...)
		}
		present := false
		if s.getString != nil {
			var v string
			v, present = s.getString(r)
			dst = append(dst, v...)
		} else {
			var k valueKind
			dst, k = s.op(dst, r)
			present = k != kindAbsent
		}
		if !present && !f.omitEmpty {
			dst = append(dst, '-')
		}
	}
	return append(dst, f.tail...)
}

// Value is the text, and whether any operator had a value: header values and span tags that consist only of absent values
// are left out rather than set to "-". A constant always has one. Absent parts beside present ones print as Append does;
// header values and span tags are compiled with OmitEmpty, as in Envoy.
func (f *Format) Value(r *telemetry.Record) (s string, ok bool) {
	if f.isConst {
		return f.constant, true
	}
	buf := scratchPool.Get().(*[]byte)
	defer scratchPool.Put(buf)
	if *buf, ok = f.AppendValue((*buf)[:0], r); !ok {
		return "", false
	}
	return string(*buf), true
}

// scratch is where values are put together; operators are called through pointers, so a buffer on the stack would not stay there.
var scratchPool = sync.Pool{New: func() any { return new([]byte) }}

// AppendValue adds what Value returns to dst.
func (f *Format) AppendValue(dst []byte, r *telemetry.Record) (out []byte, ok bool) {
	if f.isConst {
		return append(dst, f.constant...), true
	}
	operators := len(f.ops)
	for _, op := range f.ops {
		var k valueKind
		dst, k = op(dst, r)
		if k != kindAbsent {
			ok = true
		} else if !f.omitEmpty && operators > 1 {
			dst = append(dst, '-')
		}
	}
	return dst, ok
}

// appendJSON adds the format's value as a JSON value and tells whether it was there.
func (f *Format) appendJSON(dst []byte, r *telemetry.Record) ([]byte, bool) {
	if len(f.ops) == 1 && !f.isConst {
		start := len(dst)
		dst = append(dst, '"')
		var k valueKind
		switch dst, k = f.jsonOp(dst, r); k {
		case kindAbsent:
			return append(dst[:start], "null"...), false
		case kindRawJSON:
			copy(dst[start:], dst[start+1:])
			return dst[:len(dst)-1], true
		default:
			return append(escapeJSONInPlace(dst, start+1), '"'), true
		}
	}
	dst = append(dst, '"')
	for _, op := range f.ops {
		start := len(dst)
		var k valueKind
		if dst, k = op(dst, r); k == kindAbsent && !f.omitEmpty {
			dst = append(dst, '-')
		}
		dst = escapeJSONInPlace(dst, start) // one by one: a header that is not UTF-8 must not spoil the text beside it
	}
	return append(dst, '"'), true
}

func constantOperator(s string) operator {
	return func(dst []byte, _ *telemetry.Record) ([]byte, valueKind) { return append(dst, s...), kindString }
}

// part is a piece of a format string: either plain text, or a command with its argument.
type token struct {
	text    string // plain text; for a command, its source without the percent signs
	command string
	arg     string
	hasArg  bool
	maxLen  int // :LENGTH, or -1
}

// parse splits a format string. It follows Envoy's grammar, %COMMAND(ARGUMENT):LENGTH%, where ARGUMENT ends at the first
// ")" that is followed by the rest of a command; so START_TIME may have percent signs in its argument. A percent sign that begins no
// command is an error, or, if stray is set, plain text that stray is told of.
func tokenize(s string, onStrayPercent func(error)) ([]token, error) {
	var parts []token
	var plain strings.Builder
	flush := func() {
		if plain.Len() > 0 {
			parts = append(parts, token{text: plain.String()})
			plain.Reset()
		}
	}
	for i := 0; i < len(s); {
		if s[i] != '%' {
			plain.WriteByte(s[i])
			i++
			continue
		}
		if i+1 < len(s) && s[i+1] == '%' {
			plain.WriteByte('%')
			i += 2
			continue
		}
		p, n := parseCommand(s[i+1:])
		if n == 0 {
			err := fmt.Errorf("format %q: invalid operator at position %d (expected %%NAME%%, %%NAME(ARGUMENT)%% "+
				"or %%NAME(ARGUMENT):LENGTH%%; write %%%% for a percent sign)", s, i)
			if onStrayPercent == nil {
				return nil, err
			}
			onStrayPercent(err)
			plain.WriteByte('%')
			i++
			continue
		}
		flush()
		parts = append(parts, p)
		i += 1 + n
	}
	flush()
	return parts, nil
}

// parseCommand reads a command behind its first percent sign, and returns the length read including the closing one; 0 if
// there is none.
func parseCommand(s string) (token, int) {
	n := 0
	for n < len(s) && (s[n] >= 'A' && s[n] <= 'Z' || s[n] >= '0' && s[n] <= '9' || s[n] == '_') {
		n++
	}
	if n == 0 {
		return token{}, 0
	}
	if n < len(s) && s[n] == '(' {
		for end := n + 1; end < len(s); end++ {
			if s[end] != ')' {
				continue
			}
			if length, m := parseLengthSuffix(s[end+1:]); m > 0 {
				total := end + 1 + m
				return token{text: s[:total-1], command: s[:n], arg: s[n+1 : end], hasArg: end > n+1, maxLen: length},
					total
			}
		}
		return token{}, 0
	}
	length, m := parseLengthSuffix(s[n:])
	if m == 0 {
		return token{}, 0
	}
	return token{text: s[:n+m-1], command: s[:n], maxLen: length}, n + m
}

// parseTail reads "%" or ":123%".
func parseLengthSuffix(s string) (length, n int) {
	if strings.HasPrefix(s, "%") {
		return -1, 1
	}
	if !strings.HasPrefix(s, ":") {
		return 0, 0
	}
	end := strings.IndexByte(s, '%')
	if end < 0 {
		return 0, 0
	}
	v, err := strconv.ParseUint(s[1:end], 10, 31) // of a number that is too large for it, the largest
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		return 0, 0
	}
	return int(v), end + 1
}
