package manifest

import (
	"sync"

	"google.golang.org/protobuf/proto"
)

// Cache remembers what was read, for inputs that are mostly the same: two states of a repository. What is in it is shared by the Sets, and not changed.
type Cache struct {
	mu    sync.Mutex
	files map[string]parsedFile // by their text
	specs map[*node]proto.Message
}

// NewCache makes an empty one.
func NewCache() *Cache {
	return &Cache{files: map[string]parsedFile{}, specs: map[*node]proto.Message{}}
}

// parse is parse, or what came of the same text under whatever name. Nil remembers nothing.
func (c *Cache) parse(s Source) parsedFile {
	if c == nil {
		return parseSource(s)
	}
	c.mu.Lock()
	known, ok := c.files[string(s.Data)]
	c.mu.Unlock()
	if ok {
		out := parsedFile{documents: make([]document, len(known.documents))}
		for i, d := range known.documents {
			d.place.File = s.Name
			out.documents[i] = d
		}
		return out
	}
	out := parseSource(s)
	if len(out.errors) == 0 { // errors depend on the name, too
		c.mu.Lock()
		c.files[string(s.Data)] = parsedFile{documents: out.documents}
		c.mu.Unlock()
	}
	return out
}

// spec is the message that was made of a node before, else the new one that is filled in by decode. Only good ones are kept, and their nodes are emptied: in a big
// folder they are half of what a cache would hold.
func cachedSpec[M proto.Message](c *Cache, n *node, into M, decode func(M) bool) M {
	if c == nil || n == nil {
		decode(into)
		return into
	}
	if known, ok := c.specs[n].(M); ok {
		return known
	}
	if decode(into) {
		c.specs[n], n.members = into, nil
	}
	return into
}
