package main

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const (
	storeSource = `package store
type Store[K any] struct{ Size int }
func (s *Store[K]) Get() {}
`
	cacheSource = `package cache
import (
	"net/http"
	"example.com/yaml/v3"
	"` + modulePath + `/store"
)
const limit = 1
type Cache struct {
	*store.Store[int]
	*entry
}
type entry struct {
	*Cache
	key string
}
type Alias = Cache
type Closer interface{ Close() }
func evict() { var local int }
`
)

func TestCheck(t *testing.T) {
	for comment, want := range map[string]int{
		" [Cache], [*Cache], [limit] and [evict]":       0,
		" [Cache.key] [Alias.Get] [Closer.Close]":       0,
		" [store] [store.Store.Size] [cache.Cache]":     0,
		" [http.Header.Get] [io.EOF] [net/url.URL]":     0,
		" [yaml.Node] [example.com/other.Name]":         0,
		" [" + modulePath + "/store.Store]":             0,
		" a[i][j] map[Key]bool, \"[Text]\" and `[Key]`": 0,
		"\tcommand [flags] [FILE]":                      0,
		"\tA table of [Missing]":                        1,
		" [Missing] [missing] [local] [Close]":          4,
		" [Cache.Missing] [entry.missing]":              2,
		" [store.Missing] [store.Store.Missing]":        2,
		" [http.Missing] [io.Missing] [missing.Name]":   3,
		" [" + modulePath + "/moved]":                   1,
	} {
		root := t.TempDir()
		err := os.CopyFS(root, fstest.MapFS{
			"store/store.go": {Data: []byte(storeSource)},
			"cache/cache.go": {Data: []byte(cacheSource)},
			"cache/doc.go":   {Data: []byte("//" + comment + "\npackage cache\n")},
		})
		testutil.NoError(t, err)
		if broken, err := check(root); err != nil || len(broken) != want {
			t.Errorf("check of comment %q = %q, %v; want %d broken links", comment, broken, err, want)
		}
	}
}

func TestCheckReportsSyntaxError(t *testing.T) {
	root := t.TempDir()
	testutil.WriteFile(t, filepath.Join(root, "bad.go"), "package")
	if _, err := check(root); err == nil {
		t.Error("check of a file with a syntax error succeeded, want an error")
	}
}
