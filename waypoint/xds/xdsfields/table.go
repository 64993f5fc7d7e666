// Package xdsfields classifies xDS fields by how gowaypoint supports them. The
// embedded file fields.txt has a rule for each known field. Package config uses
// the rules to report unsupported configuration. Packages route and identity
// use them to make individual routes and TLS contexts fail closed.
package xdsfields

import (
	_ "embed"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/reflect/protoreflect"
)

//go:embed fields.txt
var embeddedFieldsTxt string

// A SupportLevel specifies how the proxy handles an xDS field that is set.
type SupportLevel uint8

// The support classes, in order of increasing severity.
const (
	// Supported means that the field has its documented effect.
	Supported SupportLevel = iota
	// IgnoredWithoutEffect means that the field has no observable effect in
	// gowaypoint. fields.txt gives the reason.
	IgnoredWithoutEffect
	// IgnoredAndReported means that the field is unsupported, and is ignored
	// and reported. Ignoring it does not affect security.
	IgnoredAndReported
	// FailClosed means that the field is unsupported and unsafe to ignore. The
	// chain or cluster that contains it serves no traffic.
	FailClosed
)

var classNames = [...]string{"honoured", "inert", "reported", "refused"}

func (l SupportLevel) String() string { return classNames[l] }

// MarshalText implements encoding.TextMarshaler, for JSON.
func (l SupportLevel) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (l *SupportLevel) UnmarshalText(text []byte) error {
	for class := Supported; class <= FailClosed; class++ {
		if class.String() == string(text) {
			*l = class
			return nil
		}
	}
	return fmt.Errorf("unknown field class %q", text)
}

// A Rule classifies one xDS field or extension type. It is either a line of
// fields.txt or a default for an unlisted field.
type Rule struct {
	// Path is the message's full name, a dot and the field name. Types that
	// exist only as a TypedStruct have the prefix "struct:".
	Path         string
	SupportLevel SupportLevel
	Reason       string
	// CompilerFailsClosed is true if the code that compiles the field fails
	// closed for it, possibly for less than the whole chain.
	CompilerFailsClosed bool
	// Nested is true if the code that supports the field also handles all
	// fields nested in it, so that they have no rules.
	Nested bool
	// Overrides overrides the rule for specific values of the field.
	Overrides map[string]*Rule
}

// A Table lists which xDS fields and extension types the proxy supports. It is
// the parsed content of fields.txt and must not be modified.
type Table struct {
	Rules map[string]*Rule // by path
	// ExtensionTypeRules holds the rules that apply to an entire extension, by
	// configuration type.
	ExtensionTypeRules map[string]*Rule
	// MessageTypes holds the names of the messages that have a section in
	// fields.txt.
	MessageTypes map[string]bool
	// failClosedPrefixes lists the prefixes of message names whose unlisted
	// fields fail closed.
	failClosedPrefixes []string
	// exemptPrefixes lists the exceptions to failClosedPrefixes.
	exemptPrefixes []string
	// Optional holds the full names of the fields, messages and packages that
	// configure only telemetry or tuning.
	Optional map[protoreflect.FullName]bool
}

// Load returns the table of supported xDS fields. It parses fields.txt on the
// first call.
var Load = sync.OnceValue(func() *Table {
	t, err := parseFieldSupportTable(embeddedFieldsTxt)
	if err != nil {
		panic(err) // the file is embedded and tested
	}
	return t
})

// RuleForField returns the rule for the field fd, or a default rule if it is
// unlisted.
func (t *Table) RuleForField(fd protoreflect.FieldDescriptor) *Rule {
	// Do not use fd.FullName, because for an extension field it does not
	// include the message.
	message := fd.ContainingMessage().FullName()
	path := string(message) + "." + string(fd.Name())
	if r := t.Rules[path]; r != nil {
		return r
	}
	return t.RuleForUnknownField(message, path)
}

// parseFieldSupportTable parses the content of fields.txt, whose lines have
// these forms:
//
//	[message]
//	field, field = VALUE | class | location or reason
//	secure | prefix
//	exempt | prefix
//	optional | name
//	whole | message | class | reason
//
// See [Rule.Path] for how the rules are keyed.
func parseFieldSupportTable(text string) (*Table, error) {
	t := &Table{
		Rules:              map[string]*Rule{},
		ExtensionTypeRules: map[string]*Rule{},
		Optional:           map[protoreflect.FullName]bool{},
		MessageTypes:       map[string]bool{},
	}
	message := ""
	for i, line := range strings.Split(text, "\n") {
		var err error
		line = strings.TrimSpace(line)
		switch {
		case line == "" || line[0] == '#':
		case line[0] == '[':
			if message = strings.Trim(line, "[]"); t.MessageTypes[message] {
				err = fmt.Errorf("duplicate section [%s]", message)
			}
			t.MessageTypes[message] = true
		case strings.HasPrefix(line, "secure |"):
			t.failClosedPrefixes = append(t.failClosedPrefixes,
				strings.TrimSpace(strings.TrimPrefix(line, "secure |")))
		case strings.HasPrefix(line, "exempt |"):
			t.exemptPrefixes = append(t.exemptPrefixes, strings.TrimSpace(strings.TrimPrefix(line, "exempt |")))
		case strings.HasPrefix(line, "optional |"):
			t.Optional[protoreflect.FullName(strings.TrimSpace(strings.TrimPrefix(line, "optional |")))] = true
		case strings.HasPrefix(line, "whole |"):
			err = t.addTypeRule(strings.TrimPrefix(line, "whole |"))
		default:
			err = t.addFieldRules(message, line)
		}
		if err != nil {
			return nil, fmt.Errorf("fields.txt:%d: %w", i+1, err)
		}
	}
	return t, nil
}

// parseRule parses one line of fields.txt, which has three columns separated by
// "|": the fields, their support class, and a location or reason. The Path of
// the result is the first column, unparsed.
func parseRule(line string) (Rule, error) {
	cols := strings.SplitN(line, "|", 3)
	if len(cols) != 3 || cols[2] == "" {
		return Rule{}, errors.New("invalid line: expected field | class | location or reason")
	}
	name := strings.TrimSpace(cols[1])
	class := slices.Index(classNames[:], name)
	if class < 0 {
		return Rule{}, fmt.Errorf("unknown class %q", name)
	}
	return Rule{
		Path:         strings.TrimSpace(cols[0]),
		SupportLevel: SupportLevel(class),
		Reason:       strings.TrimSpace(cols[2]),
	}, nil
}

// addTypeRule adds a line of fields.txt that starts with the keyword "whole".
// Such a line sets the support class of an entire extension type.
func (t *Table) addTypeRule(line string) error {
	r, err := parseRule(line)
	if err != nil {
		return err
	}
	if t.ExtensionTypeRules[r.Path] != nil {
		return fmt.Errorf("duplicate entry for %s", r.Path)
	}
	// The chain compiler fails closed for an unimplemented filter.
	r.CompilerFailsClosed = true
	t.ExtensionTypeRules[r.Path] = &r
	return nil
}

// addFieldRules adds a line that classifies one or more fields of the given
// message.
func (t *Table) addFieldRules(message, line string) error {
	all, err := parseRule(line)
	if err != nil {
		return err
	}
	switch all.SupportLevel {
	case FailClosed:
		all.Reason, all.CompilerFailsClosed = strings.CutPrefix(all.Reason, "route: ")
	case Supported:
		all.Reason, all.Nested = strings.CutSuffix(all.Reason, ": whole")
	}
	for field := range strings.SplitSeq(all.Path, ",") {
		r := all
		r.Path = message + "." + strings.TrimSpace(field)
		if err := t.addFieldRule(&r); err != nil {
			return err
		}
	}
	return nil
}

func (t *Table) addFieldRule(r *Rule) error {
	path, value, has := strings.Cut(r.Path, " = ")
	if !has {
		if t.Rules[r.Path] != nil {
			return fmt.Errorf("duplicate entry for %s", r.Path)
		}
		t.Rules[r.Path] = r
		return nil
	}
	all := t.Rules[path]
	if all == nil {
		return fmt.Errorf("%s: a field's default line must come before its lines for specific values", path)
	}
	if all.Overrides == nil {
		all.Overrides = map[string]*Rule{}
	}
	all.Overrides[value] = r
	return nil
}

// RuleForUnknownField returns how to handle an xDS field that is not in
// fields.txt, the table of supported fields. message is the protobuf type that
// contains the field, and path is the field's full name. If that type is
// security sensitive, the rule is to fail closed. Otherwise the rule is to
// ignore the field and report it.
func (t *Table) RuleForUnknownField(message protoreflect.FullName, path string) *Rule {
	if t.CanAffectAccess(message) {
		return &Rule{
			Path:         path,
			SupportLevel: FailClosed,
			Reason:       "this field is not supported, and ignoring it could affect security",
		}
	}
	return &Rule{Path: path, SupportLevel: IgnoredAndReported, Reason: "this field is not supported"}
}

// CanAffectAccess reports whether ignoring a field of the named message could
// allow a request.
func (t *Table) CanAffectAccess(message protoreflect.FullName) bool {
	matches := func(prefix string) bool { return strings.HasPrefix(string(message)+".", prefix) }
	return slices.ContainsFunc(t.failClosedPrefixes, matches) && !slices.ContainsFunc(t.exemptPrefixes, matches) &&
		!t.IsOptional(message)
}

// IsOptional reports whether t.Optional has name, or a message or package that
// contains it.
func (t *Table) IsOptional(name protoreflect.FullName) bool {
	return name != "" && (t.Optional[name] || t.IsOptional(name.Parent()))
}
