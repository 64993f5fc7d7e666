package policytest

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// fromAndToFields lists the fields allowed in an entry of from or to.
// requestFields lists those allowed in a case and in defaults.
var (
	fromAndToFields = []string{
		"source", "sourceIp", "remoteIp", "jwt", "method", "path", "host", "scheme", "headers", "port", "destinationIp",
		"sni", "tcp", "metadata",
	}
	requestFields = append([]string{"for"}, fromAndToFields...)
)

func (p *testTableParser) parseFields(n *yaml.Node, at string, f *fieldSetters, knownKeys []string) {
	p.eachKnownKey(n, at, knownKeys, func(key string, v *yaml.Node) { p.parseField(key, v, at+"."+key, f) })
}

// parseField parses the request field key, whose value is n, and adds a setter
// for it to f.
func (p *testTableParser) parseField(key string, n *yaml.Node, at string, f *fieldSetters) {
	switch key {
	case "jwt":
		claims := p.parseFreeformObject(n, at)
		f.appendSetter(func(c *Case) { c.Query.Claims = claims })
	case "headers":
		headers := p.parseHeaders(n, at)
		f.appendSetter(func(c *Case) { c.Query.Headers = mergeHeaders(c.Query.Headers, headers) })
	case "metadata":
		filters := map[string]map[string]any{}
		p.forEachMember(n, at, func(filter string, v *yaml.Node) {
			filters[filter] = p.parseFreeformObject(v, at+"."+filter)
		})
		f.appendSetter(func(c *Case) { c.Query.Metadata = filters })
	case "tcp":
		var tcp bool
		if err := n.Decode(&tcp); err != nil {
			p.addError(n, at, "invalid value %q: must be true or false", n.Value)
		}
		f.appendSetter(func(c *Case) { c.Query.IsTCPConnection = tcp })
	case "port":
		port, err := strconv.ParseUint(n.Value, 10, 16)
		if err != nil || port == 0 {
			p.addError(n, at, "invalid port %q: must be between 1 and 65535", n.Value)
		}
		f.appendSetter(func(c *Case) { c.Query.Port = uint16(port) })
	case "sourceIp", "remoteIp", "destinationIp":
		addr, err := netip.ParseAddr(n.Value)
		if err != nil {
			p.addError(n, at, "%q is not an IP address", n.Value)
		}
		f.appendSetter(func(c *Case) {
			*map[string]*netip.Addr{
				"sourceIp": &c.Query.SourceIP, "remoteIp": &c.Query.RemoteIP, "destinationIp": &c.Query.DestinationIP,
			}[key] = addr
		})
	default:
		text := p.parseString(n, at)
		anonymous := key == "source" && text == "nobody"
		switch {
		case anonymous:
			text = ""
		case key == "path" && !strings.HasPrefix(text, "/") && text != "*":
			p.addError(n, at, "invalid path %q: must start with a slash", text)
		}
		f.appendSetter(func(c *Case) {
			*map[string]*string{
				"for":    &c.TargetName,
				"source": &c.Query.ClientIdentity,
				"method": &c.Query.Method,
				"path":   &c.Query.Path,
				"host":   &c.Query.Host,
				"scheme": &c.Query.Scheme,
				"sni":    &c.Query.ServerName,
			}[key] = text
			c.Anonymous = (c.Anonymous && key != "source") || anonymous
		})
	}
}

func (p *testTableParser) parseHeaders(n *yaml.Node, at string) []query.Header {
	var out []query.Header
	p.forEachMember(n, at, func(name string, v *yaml.Node) {
		if strings.HasPrefix(name, ":") || strings.EqualFold(name, "host") {
			p.addError(v, at+"."+name, "cannot be set as a header; use the method, path, host or scheme field")
		}
		values := []*yaml.Node{v}
		if v.Kind == yaml.SequenceNode {
			values = v.Content
		}
		for _, one := range values {
			out = append(out, query.Header{Name: name, Value: p.parseString(one, at+"."+name)})
		}
	})
	return out
}

// mergeHeaders appends the headers in more to those in old. A header in more
// replaces the headers of the same name in old.
func mergeHeaders(old, more []query.Header) []query.Header {
	out := slices.DeleteFunc(slices.Clone(old), func(h query.Header) bool {
		return slices.ContainsFunc(more, func(m query.Header) bool { return strings.EqualFold(h.Name, m.Name) })
	})
	return append(out, more...)
}

// parseFreeformObject parses an object with arbitrary content, such as JWT
// claims.
func (p *testTableParser) parseFreeformObject(n *yaml.Node, at string) map[string]any {
	if n.Kind != yaml.MappingNode {
		p.addError(n, at, "expected an object")
		return nil
	}
	m := map[string]any{}
	if err := n.Decode(&m); err != nil {
		p.addError(n, at, "%v", err)
	}
	// Detect values that a metadata struct cannot hold here, where the line
	// number is known.
	if _, err := (&query.Query{Metadata: map[string]map[string]any{"": m}}).ToAuthzRequest(pathnorm.None); err != nil {
		p.addError(n, at, "%v", err)
	}
	return m
}

func (p *testTableParser) parseString(n *yaml.Node, at string) string {
	if n.Kind != yaml.ScalarNode || n.Tag == "!!null" {
		p.addError(n, at, "expected a string")
	}
	return n.Value
}

func (p *testTableParser) listItems(n *yaml.Node) []*yaml.Node {
	if n == nil {
		return nil
	}
	if n.Kind != yaml.SequenceNode {
		p.addError(n, "cases", "expected a list")
		return nil
	}
	return n.Content
}

// maxYAMLMergeKeys limits the number of YAML merge keys that are expanded in
// one table, because merges can be recursive.
const maxYAMLMergeKeys = 10_000

// forEachMember calls visit for every member of the YAML object n. Members from
// a merge key (<<) are included unless the object defines them itself. It
// returns false if n is not an object or the merge limit is exceeded.
func (p *testTableParser) forEachMember(n *yaml.Node, at string, visit func(key string, v *yaml.Node)) bool {
	n = resolveAlias(n)
	if n.Kind != yaml.MappingNode {
		p.addError(n, at, "expected an object")
		return false
	}
	seen := map[string]bool{}
	var merged []*yaml.Node
	for i := 0; i+1 < len(n.Content); i += 2 {
		key, v := n.Content[i], resolveAlias(n.Content[i+1])
		switch {
		case key.ShortTag() == "!!merge" && v.Kind == yaml.SequenceNode:
			merged = append(merged, v.Content...)
			continue
		case key.ShortTag() == "!!merge":
			merged = append(merged, v)
			continue
		case seen[key.Value]:
			p.addError(key, strings.TrimPrefix(at+"."+key.Value, "."), "duplicate key")
		}
		seen[key.Value] = true
		visit(key.Value, v)
	}
	for _, m := range merged {
		p.yamlMergeKeyCount++
		if p.yamlMergeKeyCount > maxYAMLMergeKeys {
			if p.yamlMergeKeyCount == maxYAMLMergeKeys+1 {
				p.addError(n, at, "YAML merge keys are recursive or too numerous")
			}
			return false
		}
		p.forEachMember(m, at, func(key string, v *yaml.Node) {
			if !seen[key] {
				seen[key] = true
				visit(key, v)
			}
		})
	}
	return true
}

// eachKnownKey is like forEachMember but reports an error for any key that is
// not in knownKeys.
func (p *testTableParser) eachKnownKey(
	n *yaml.Node, at string, knownKeys []string, visit func(key string, v *yaml.Node),
) bool {
	return p.forEachMember(n, at, func(key string, v *yaml.Node) {
		if slices.Contains(knownKeys, key) {
			visit(key, v)
			return
		}
		hint := "valid fields are " + strings.Join(knownKeys, ", ")
		for _, k := range knownKeys {
			if strings.EqualFold(k, key) || strings.EqualFold(k, key+"s") || strings.EqualFold(k+"s", key) {
				hint = "did you mean " + k + "?"
			}
		}
		p.addError(v, strings.TrimPrefix(at+"."+key, "."), "unknown field; %s", hint)
	})
}

// parseExpectedPolicy parses the "by" field of a case into a policy name and a
// rule index. The index is -1 if any rule is acceptable.
func parseExpectedPolicy(by string) (policy string, rule int, ok bool) {
	if by == "none" {
		return by, -1, true
	}
	policy = by
	rule = -1
	if name, index, found := strings.Cut(by, "["); found {
		n, err := strconv.Atoi(strings.TrimSuffix(index, "]"))
		if err != nil || n < 0 || fmt.Sprintf("%s[%d]", name, n) != by {
			return "", 0, false
		}
		policy = name
		rule = n
	}
	namespace, name, found := strings.Cut(policy, "/")
	return policy, rule, found && namespace != "" && name != "" && !strings.Contains(name, "/")
}
