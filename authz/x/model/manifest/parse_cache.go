package manifest

import (
	"sync"

	"google.golang.org/protobuf/proto"
)

// A ParseCache holds parsed input for reuse between inputs that are mostly
// identical, such as two revisions of a repository. Its contents are shared by
// the resulting Sets and must not be modified.
type ParseCache struct {
	mu                   sync.Mutex
	parsedFilesByContent map[string]parsedFile // keyed by file content
	decodedSpecs         map[*documentNode]proto.Message
}

// NewParseCache returns an empty ParseCache.
func NewParseCache() *ParseCache {
	return &ParseCache{parsedFilesByContent: map[string]parsedFile{}, decodedSpecs: map[*documentNode]proto.Message{}}
}

// parse parses s, or returns the cached result for a file with the same content
// under any name. A nil ParseCache caches nothing.
func (c *ParseCache) parse(s SourceFile) parsedFile {
	if c == nil {
		return parseSource(s)
	}
	c.mu.Lock()
	known, ok := c.parsedFilesByContent[string(s.Data)]
	c.mu.Unlock()
	if ok {
		out := parsedFile{documents: make([]parsedDocument, len(known.documents))}
		out.utf8Content, _ = DecodeText(s.Data) //nolint:errcheck // Files with errors are not cached.
		for i, d := range known.documents {
			d.location.File = s.Name
			out.documents[i] = d
		}
		return out
	}
	out := parseSource(s)
	if len(out.errors) == 0 { // errors also depend on the file name
		c.mu.Lock()
		c.parsedFilesByContent[string(s.Data)] = parsedFile{documents: out.documents}
		c.mu.Unlock()
	}
	return out
}

// decodeSpecWithCache returns the protobuf message for the parsed YAML node n,
// using the cache c. On a cache miss, it calls decode to fill in msg and
// returns msg.
//
// If decode returns true, decodeSpecWithCache stores msg in the cache and
// deletes the child nodes of n to save memory. In a large directory, those
// nodes would use half of the cache's memory.
func decodeSpecWithCache[M proto.Message](c *ParseCache, n *documentNode, msg M, decode func(M) bool) M {
	if c == nil || n == nil {
		decode(msg)
		return msg
	}
	if known, ok := c.decodedSpecs[n].(M); ok {
		return known
	}
	if decode(msg) {
		c.decodedSpecs[n] = msg
		n.objectMembers = nil
	}
	return msg
}
