package policytest

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
)

// Parse parses a YAML table of test cases. The name file is used in messages.
//
// The document has the key cases, and optionally defaults, clients and istio,
// which names the mesh's release of Istio. A case has the following keys:
//
//   - name is the name of the case.
//   - from is one client or a list of clients. A client is the name of an entry
//     in clients, an identity, or an object of request fields.
//   - to is one operation or a list of operations. An operation is "GET /path",
//     "TCP", or an object of request fields.
//   - expect is allow, deny or ask.
//   - by is the policy that must decide, as namespace/name or, with a rule,
//     namespace/name[0]. The value none means that no policy may match.
//
// Every client is tried with every operation. Instead of using from, a case can
// make expect an object that maps each client to one decision, or to a list
// with one decision per operation.
//
// Request fields can appear in defaults, in a case, in an entry of from and in
// an entry of to. Each of these overrides the ones before it. The request
// fields are:
//
//	for            the target: Service/<namespace>/<name>, or a ServiceEntry
//	               or Gateway (not allowed in from and to)
//	source         the client's identity (spiffe:// is optional) or NAMESPACE/ACCOUNT
//	sourceIp       the client's address
//	remoteIp       the client's address from trusted forwarding headers
//	jwt            the claims of the client's verified token, as an object
//	method, path, host, scheme
//	headers        an object; a list of values repeats the header
//	port           the port that the client dials
//	destinationIp  the address that the client dials
//	sni            the server name in the TLS ClientHello
//	tcp            true for a connection that is not HTTP
//	metadata       dynamic metadata, as an object keyed by filter name
//
// If Parse returns an error, it has type [Errors].
func Parse(file string, data []byte) ([]Case, error) {
	p := &testTableParser{file: file}
	data, err := manifest.DecodeText(data)
	if err != nil {
		return nil, Errors{{File: file, Line: 1, Problem: err.Error()}}
	}
	var doc, second yaml.Node
	d := yaml.NewDecoder(bytes.NewReader(data))
	if err := d.Decode(&doc); err == io.EOF || (err == nil && len(doc.Content) == 0) {
		return nil, Errors{{File: file, Line: 1, Problem: "no test cases found"}}
	} else if err != nil {
		if line, cause := manifest.FindInvalidChar(data); line > 0 {
			return nil, Errors{{File: file, Line: line, Problem: "invalid YAML: " + cause}}
		}
		return nil, Errors{{File: file, Problem: strings.TrimPrefix(err.Error(), "yaml: ")}}
	}
	cases := p.parseTable(doc.Content[0])
	if err := d.Decode(&second); err != io.EOF {
		p.addError(&second, "", "the file must contain only one YAML document")
	}
	if len(p.errors) == 0 && len(cases) == 0 {
		p.addError(doc.Content[0], "cases", "no test cases found")
	}
	if len(p.errors) > 0 {
		return nil, p.errors
	}
	return cases, nil
}

// An Error describes one problem in a table of test cases.
type Error struct {
	File    string
	Line    int
	Field   string
	Problem string
}

func (e *Error) Error() string {
	s := e.File
	if e.Line > 0 {
		s += fmt.Sprintf(":%d", e.Line)
	}
	if e.Field != "" {
		s += ": " + e.Field
	}
	return s + ": " + e.Problem
}

// Errors lists all problems in a table of test cases. It has at least one
// element.
type Errors []*Error

// Error returns the messages of all errors, one per line.
func (e Errors) Error() string {
	lines := make([]string, len(e))
	for i, one := range e {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

type testTableParser struct {
	file                 string
	errors               Errors
	release              string
	defaultRequestFields fieldSetters
	clients              map[string]namedClientOrOperation
	yamlMergeKeyCount    int
}

// A namedClientOrOperation is one entry of a test case's "from" list (a client)
// or "to" list (an operation), together with the name under which test reports
// show it.
type namedClientOrOperation struct {
	name          string
	requestFields fieldSetters
}

func (p *testTableParser) addError(n *yaml.Node, field, format string, args ...any) {
	p.errors = append(p.errors, &Error{p.file, n.Line, field, fmt.Sprintf(format, args...)})
}

// parseTable parses the top-level object of the document.
func (p *testTableParser) parseTable(n *yaml.Node) []Case {
	p.clients = map[string]namedClientOrOperation{}
	var cases *yaml.Node
	p.eachKnownKey(n, "", []string{"istio", "defaults", "clients", "cases"}, func(key string, v *yaml.Node) {
		switch key {
		case "istio":
			p.release = p.parseRelease(v)
		case "defaults":
			p.parseFields(v, "defaults", &p.defaultRequestFields, requestFields)
		case "clients":
			p.forEachMember(v, "clients", func(name string, v *yaml.Node) {
				at := "clients." + name
				if name == "nobody" {
					p.addError(v, at, "the name \"nobody\" is reserved for the client without an identity")
				}
				p.clients[name] = namedClientOrOperation{name, p.parseClientFields(v, at)}
			})
		case "cases":
			cases = v
		}
	})
	var out []Case
	for i, c := range p.listItems(cases) {
		out = append(out, p.parseCase(resolveAlias(c), fmt.Sprintf("cases[%d]", i))...)
	}
	return out
}

// parseRelease returns the Istio version in n as it is written. As a YAML number,
// 1.30 would lose its last digit.
func (p *testTableParser) parseRelease(n *yaml.Node) string {
	if n.Kind != yaml.ScalarNode || n.Tag == "!!null" || n.Value == "" {
		p.addError(n, "istio", "expected an Istio version, as 1.MINOR.PATCH or 1.MINOR")
		return ""
	}
	if _, err := istio.ParseVersion(n.Value); err != nil {
		p.addError(n, "istio", "%v", err)
	}
	return n.Value
}

// parseCase parses one entry of cases and expands it into one Case for each
// combination of client and operation.
func (p *testTableParser) parseCase(n *yaml.Node, at string) []Case {
	c := Case{File: p.file, Line: n.Line, Release: p.release}
	var own fieldSetters
	var from, to, expect *yaml.Node
	ok := p.eachKnownKey(n, at, append([]string{"name", "from", "to", "expect", "by"}, requestFields...),
		func(key string, v *yaml.Node) {
			switch key {
			case "name":
				c.Name = p.parseString(v, at+".name")
			case "from":
				from = v
			case "to":
				to = v
			case "expect":
				expect = v
			case "by":
				c.Expect.DecidedBy = p.parseString(v, at+".by")
				if _, _, ok := parseExpectedPolicy(c.Expect.DecidedBy); !ok {
					p.addError(v, at+".by", "invalid value %q: expected namespace/name, namespace/name[rule] or none",
						c.Expect.DecidedBy)
				}
			default:
				p.parseField(key, v, at+"."+key, &own)
			}
		})
	if !ok {
		return nil
	}
	if c.Name == "" {
		p.addError(n, at, "name is missing")
	}
	if expect == nil {
		p.addError(n, at, "expect is missing: set it to allow, deny or ask")
		return nil
	}
	clients := p.parseNamed(from, at+".from", p.parseClient)
	operations := p.parseNamed(to, at+".to", p.parseOperation)
	decisions := p.parseDecisionMatrix(expect, at+".expect", &clients, len(operations), from != nil)
	if decisions == nil {
		return nil
	}
	var out []Case
	for i, caller := range clients {
		for j, operation := range operations {
			one := c
			one.Expect.Decision = decisions[i][j]
			for _, f := range []*fieldSetters{
				&p.defaultRequestFields, &own, &caller.requestFields, &operation.requestFields,
			} {
				f.applyToTestCase(&one)
			}
			if !one.Query.IsTCPConnection {
				one.Query.Method = cmp.Or(one.Query.Method, "GET")
				one.Query.Path = cmp.Or(one.Query.Path, "/")
			}
			names := joinNonEmpty(caller.name, operation.name)
			if names != "" && (len(clients) > 1 || len(operations) > 1) {
				one.Name += " (" + names + ")"
			}
			out = append(out, one)
		}
	}
	return out
}

func joinNonEmpty(parts ...string) string {
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ", ")
}

// parseDecisionMatrix parses the YAML node n, the "expect" field of a policy
// test case. In the result, element [i][j] is the expected decision when client
// i sends operation j.
//
// The field is either one decision for all requests, or a map from client names
// to decisions. If it is a map, parseDecisionMatrix sets *clients to the
// clients that the map names.
func (p *testTableParser) parseDecisionMatrix(
	n *yaml.Node, at string, clients *[]namedClientOrOperation, operations int, hasFrom bool,
) [][]Decision {
	if n.Kind != yaml.MappingNode {
		v, ok := p.parseDecision(n, at)
		if !ok {
			return nil
		}
		out := make([][]Decision, len(*clients))
		for i := range out {
			out[i] = slices.Repeat([]Decision{v}, operations)
		}
		return out
	}
	if hasFrom {
		p.addError(n, at, "remove \"from\": the clients are already listed under \"expect\"")
		return nil
	}
	*clients = nil
	var out [][]Decision
	ok := true
	p.forEachMember(n, at, func(name string, v *yaml.Node) {
		key := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: name, Line: v.Line}
		*clients = append(*clients, p.parseClient(key, at+"."+name))
		if v.Kind != yaml.SequenceNode {
			one, good := p.parseDecision(v, at+"."+name)
			ok = ok && good
			out = append(out, slices.Repeat([]Decision{one}, operations))
			return
		}
		if len(v.Content) != operations {
			p.addError(v, at+"."+name, "got %s for %s",
				plural.Count(len(v.Content), "expected decision", "expected decisions"),
				plural.Count(operations, "operation", "operations"))
			ok = false
		}
		var row []Decision
		for i, item := range v.Content {
			one, good := p.parseDecision(item, fmt.Sprintf("%s.%s[%d]", at, name, i))
			ok = ok && good
			row = append(row, one)
		}
		out = append(out, row)
	})
	if !ok {
		return nil
	}
	return out
}

func (p *testTableParser) parseDecision(n *yaml.Node, at string) (Decision, bool) {
	v, ok := decisionFromString(n.Value)
	if !ok || n.Kind != yaml.ScalarNode {
		p.addError(n, at, "invalid value %q: must be allow, deny or ask", n.Value)
	}
	return v, ok
}

// parseNamed parses the "from" or "to" value n of a test case, which is a
// single entry or a list. It calls the function read for each entry. If n is
// nil, it returns one entry without fields.
func (p *testTableParser) parseNamed(
	n *yaml.Node, at string, read func(*yaml.Node, string) namedClientOrOperation,
) []namedClientOrOperation {
	switch {
	case n == nil:
		return []namedClientOrOperation{{}}
	case n.Kind != yaml.SequenceNode:
		return []namedClientOrOperation{read(n, at)}
	case len(n.Content) == 0:
		p.addError(n, at, "the list must not be empty")
	}
	var out []namedClientOrOperation
	for i, item := range n.Content {
		out = append(out, read(resolveAlias(item), fmt.Sprintf("%s[%d]", at, i)))
	}
	return out
}

// resolveAlias returns the node that n refers to if n is a YAML alias, and n
// otherwise.
func resolveAlias(n *yaml.Node) *yaml.Node {
	if n.Kind == yaml.AliasNode {
		return n.Alias
	}
	return n
}

// parseClient parses one client in the "from" list of a test case.
func (p *testTableParser) parseClient(n *yaml.Node, at string) namedClientOrOperation {
	if n.Kind != yaml.ScalarNode {
		f := p.parseClientFields(n, at)
		return namedClientOrOperation{f.displayName(), f}
	}
	name := p.parseString(n, at)
	if c, ok := p.clients[name]; ok {
		return c
	}
	if account, _ := istioname.ParseClient(name); account.Name == "" && name != "nobody" && !strings.Contains(name, "/") {
		known := slices.Sorted(maps.Keys(p.clients))
		if !slices.Contains(known, "nobody") {
			known = append(known, "nobody")
		}
		p.addError(n, at, "unknown client %q; defined clients are %s", name, strings.Join(known, ", "))
		return namedClientOrOperation{}
	}
	return namedClientOrOperation{name, p.parseClientFields(n, at)}
}

func (p *testTableParser) parseClientFields(n *yaml.Node, at string) fieldSetters {
	var f fieldSetters
	if n.Kind == yaml.ScalarNode {
		p.parseField("source", n, at, &f)
		return f
	}
	p.parseFields(n, at, &f, fromAndToFields)
	return f
}

// parseOperation parses one operation in the "to" list of a test case.
func (p *testTableParser) parseOperation(n *yaml.Node, at string) namedClientOrOperation {
	var f fieldSetters
	if n.Kind != yaml.ScalarNode {
		p.parseFields(n, at, &f, fromAndToFields)
		return namedClientOrOperation{f.displayName(), f}
	}
	words := strings.Fields(p.parseString(n, at))
	switch {
	case len(words) == 1 && words[0] == "TCP":
		f.appendSetter(func(c *Case) { c.Query.IsTCPConnection = true })
	case len(words) == 2 && strings.HasPrefix(words[1], "/"):
		f.appendSetter(func(c *Case) {
			c.Query.Method = words[0]
			c.Query.Path = words[1]
		})
	case len(words) == 1 && strings.HasPrefix(words[0], "/"):
		f.appendSetter(func(c *Case) { c.Query.Path = words[0] })
	default:
		p.addError(n, at,
			"invalid operation %q: expected a method and path such as GET /cart, the word TCP, or an object", n.Value)
	}
	return namedClientOrOperation{n.Value, f}
}

// fieldSetters holds the functions that apply the request fields of an object
// to a Case, in order.
type fieldSetters struct{ setters []func(*Case) }

func (f *fieldSetters) appendSetter(set func(*Case)) { f.setters = append(f.setters, set) }

func (f *fieldSetters) applyToTestCase(c *Case) {
	for _, set := range f.setters {
		set(c)
	}
}

// displayName returns a display name for a test case's client or operation,
// made of the request fields that f sets.
func (f *fieldSetters) displayName() string {
	var c Case
	f.applyToTestCase(&c)
	var words []string
	add := func(s string) {
		if s != "" {
			words = append(words, s)
		}
	}
	q := &c.Query
	add(istioname.TrimScheme(q.ClientIdentity))
	add(q.Method)
	add(q.Host + q.Path)
	for _, h := range q.Headers {
		add(h.Name + ": " + h.Value)
	}
	if rest := (query.Query{
		Claims:          q.Claims,
		SourceIP:        q.SourceIP,
		RemoteIP:        q.RemoteIP,
		Port:            q.Port,
		IsTCPConnection: q.IsTCPConnection,
	}); len(rest.CheckCommandArgs()) > 0 {
		add(rest.ShellArgs())
	}
	return strings.Join(words, " ")
}
