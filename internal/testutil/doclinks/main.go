// Doclinks reports the links in Go comments that name no declaration. Run it in
// the root of the repository:
//
//	go run ./internal/testutil/doclinks
//
// It checks every comment of every module, whatever the build tags, including
// links to unexported names. It only parses source files, so it does not check
// links into third-party packages.
package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

// modulePath is the import path of the repository's root. The path of every
// other module is this path plus its directory.
const modulePath = "github.com/gowaypoint/gowaypoint"

// linkPattern matches a name in brackets. As in [go/doc/comment], the brackets
// must not touch a word, which excludes index expressions and slice types.
var linkPattern = regexp.MustCompile(`\B\[\*?((?:[\w.-]+/)*[A-Za-z]\w*(?:\.\w+){0,2})\]\B`)

func main() {
	broken, err := check(".")
	if err != nil {
		fmt.Fprintln(os.Stderr, "doclinks:", err)
		os.Exit(2)
	}
	for _, line := range broken {
		fmt.Println(line)
	}
	if len(broken) > 0 {
		os.Exit(1)
	}
}

// check returns one message for each broken link in the tree at root.
func check(root string) ([]string, error) {
	goroot, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("running go env GOROOT: %w", err)
	}
	x := &index{
		root:     root,
		stdlib:   filepath.Join(strings.TrimSpace(string(goroot)), "src"),
		fset:     token.NewFileSet(),
		packages: map[string]*pkg{},
	}
	var broken []string
	err = filepath.WalkDir(root, func(dir string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		if dir != root && (d.Name() == "testdata" || strings.HasPrefix(d.Name(), ".")) {
			return filepath.SkipDir
		}
		p := x.load(dir)
		for _, file := range p.files {
			broken = append(broken, x.checkFile(p, file)...)
		}
		return x.err
	})
	return broken, err
}

func (x *index) checkFile(p *pkg, file *ast.File) (broken []string) {
	for _, group := range file.Comments {
		if strings.HasPrefix(group.Text(), "Output:") {
			continue // the expected output of an example
		}
		for _, c := range group.List {
			for _, m := range linkPattern.FindAllStringSubmatchIndex(c.Text, -1) {
				target := c.Text[m[2]:m[3]]
				if isLiteral(c.Text[:m[0]], target, c.Text[m[1]:]) || x.resolves(p, file, target) {
					continue
				}
				pos := x.fset.Position(c.Pos() + token.Pos(m[0]))
				broken = append(broken, fmt.Sprintf("%s: broken doc link [%s]", pos, target))
			}
		}
	}
	return broken
}

// isLiteral reports whether target, in brackets between the comment texts
// before and after, is plain text instead of a link.
func isLiteral(before, target, after string) bool {
	quoted := strings.Count(before, `"`)%2 == 1 || strings.Count(before, "`")%2 == 1
	indexed := strings.HasSuffix(before, "]") || strings.HasPrefix(after, "[")
	// In a code block, brackets mark optional syntax: "[flags] [FILE]".
	optional := strings.HasPrefix(before, "//\t") &&
		(!token.IsExported(target) || target == strings.ToUpper(target))
	return quoted || indexed || optional
}
