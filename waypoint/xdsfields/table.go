// Package fields says what becomes of each xDS field that may be set: fields.txt has a line for it. Package config takes the census of a configuration by it, package
// route refuses single routes, and package identity TLS contexts.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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
var tableSource string

// Class says what becomes of a field that is set.
type SupportClass uint8

// The classes. The order is that of concern.
const (
	// Honoured: it has the effect that its documentation gives it.
	Supported SupportClass = iota
	// Inert: it has no effect here that anybody could miss; fields.txt says why.
	Inert
	// Reported: it is not honoured; the effect that is missed is no matter of security.
	Reported
	// Refused: it is not honoured and may not be passed over: the chain or cluster that holds it serves nobody.
	FailClosed
)

var classNames = [...]string{"honoured", "inert", "reported", "refused"}

func (c SupportClass) String() string { return classNames[c] }

// MarshalText implements encoding.TextMarshaler, for JSON.
func (c SupportClass) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (c *SupportClass) UnmarshalText(text []byte) error {
	for class := Supported; class <= FailClosed; class++ {
		if class.String() == string(text) {
			*c = class
			return nil
		}
	}
	return fmt.Errorf("unknown field class %q", text)
}

// Rule is a line of fields.txt, or what stands in for one that is not there.
type Rule struct {
	// Path is the message's full name, a dot and the field. Types that are known as TypedStruct only begin with "struct:".
	Path   string
	Class  SupportClass
	Reason string
	// Elsewhere: who compiles the field refuses what it concerns, which may be less than the chain.
	EnforcedElsewhere bool
	// Whole: what is in the message is the business of who honours it.
	CoversSubfields bool
	// Values overrules the line for single values.
	ValueRules map[string]*Rule
}

// Table is fields.txt. It is not changed once it is loaded.
type Table struct {
	Rules map[string]*Rule // by path
	// Types are extensions that one line decides about, by the type of their configuration.
	TypeRules map[string]*Rule
	// Messages are those that have a section, by name.
	ListedMessages map[string]bool
	// secure are prefixes of message names whose unlisted fields are refused.
	securePrefixes []string
}

// Load returns the table, which is parsed once.
var Load = sync.OnceValue(func() *Table {
	t, err := parseTable(tableSource)
	if err != nil {
		panic(err) // it is part of the program, and a test reads it
	}
	return t
})

// Of is the rule of a field.
func (t *Table) RuleFor(fd protoreflect.FieldDescriptor) *Rule {
	// Not fd.FullName(): that of an extension field does not name the message.
	message := fd.ContainingMessage().FullName()
	path := string(message) + "." + string(fd.Name())
	if r := t.Rules[path]; r != nil {
		return r
	}
	return t.UnlistedRule(message, path)
}

// parse reads lines of the form
//
//	[message]
//	field, field = VALUE | class | where or why
//	secure | prefix
//	whole | message | class | why
//
// A rule's path is the message's full name, a dot and the field. Types that are known as TypedStruct only begin with "struct:".
func parseTable(text string) (*Table, error) {
	t := &Table{Rules: map[string]*Rule{}, TypeRules: map[string]*Rule{}, ListedMessages: map[string]bool{}}
	message := ""
	for i, line := range strings.Split(text, "\n") {
		var err error
		switch line = strings.TrimSpace(line); {
		case line == "" || line[0] == '#':
		case line[0] == '[':
			if message = strings.Trim(line, "[]"); t.ListedMessages[message] {
				err = fmt.Errorf("duplicate section [%s]", message)
			}
			t.ListedMessages[message] = true
		case strings.HasPrefix(line, "secure |"):
			t.securePrefixes = append(t.securePrefixes, strings.TrimSpace(strings.TrimPrefix(line, "secure |")))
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

// parseRule reads the three columns of a line. Path is the first as it stands.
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
	return Rule{Path: strings.TrimSpace(cols[0]), Class: SupportClass(class), Reason: strings.TrimSpace(cols[2])}, nil
}

// addWhole enters a line that is about a type as a whole.
func (t *Table) addTypeRule(line string) error {
	r, err := parseRule(line)
	if err != nil {
		return err
	}
	if t.TypeRules[r.Path] != nil {
		return fmt.Errorf("duplicate entry for %s", r.Path)
	}
	r.EnforcedElsewhere = true // a filter that is not there is refused by name when the chain is compiled
	t.TypeRules[r.Path] = &r
	return nil
}

// addFields enters a line that is about fields of a message.
func (t *Table) addFieldRules(message, line string) error {
	all, err := parseRule(line)
	if err != nil {
		return err
	}
	switch all.Class {
	case FailClosed:
		all.Reason, all.EnforcedElsewhere = strings.CutPrefix(all.Reason, "route: ")
	case Supported:
		all.Reason, all.CoversSubfields = strings.CutSuffix(all.Reason, ": whole")
	}
	for field := range strings.SplitSeq(all.Path, ",") {
		r := all
		r.Path = message + "." + strings.TrimSpace(field)
		if err := t.addRule(&r); err != nil {
			return err
		}
	}
	return nil
}

func (t *Table) addRule(r *Rule) error {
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
	if all.ValueRules == nil {
		all.ValueRules = map[string]*Rule{}
	}
	all.ValueRules[value] = r
	return nil
}

// Unlisted is the rule for a path without a line.
func (t *Table) UnlistedRule(message protoreflect.FullName, path string) *Rule {
	for _, p := range t.securePrefixes {
		if strings.HasPrefix(string(message), p) {
			return &Rule{
				Path: path, Class: FailClosed,
				Reason: "this field is not supported, and ignoring it could affect security",
			}
		}
	}
	return &Rule{Path: path, Class: Reported, Reason: "this field is not supported"}
}
