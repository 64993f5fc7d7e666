package runner

import (
	"fmt"
	"os/exec"
	"strings"
)

// SharedLibrariesNeededBy returns the shared libraries that program needs on
// this machine, in the format of [Image.HostFiles]. It returns nil for a static
// binary.
func SharedLibrariesNeededBy(program string) (map[string]string, error) {
	out, err := exec.Command("ldd", program).CombinedOutput()
	if strings.Contains(string(out), "not a dynamic executable") || strings.Contains(string(out), "statically linked") {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("ldd %s: %w: %s", program, err, out)
	}
	files := map[string]string{}
	// Each line is "NAME => PATH (ADDRESS)", or "PATH (ADDRESS)" for the
	// loader.
	for line := range strings.Lines(string(out)) {
		for _, word := range strings.Fields(line) {
			if strings.HasPrefix(word, "/") {
				files[word] = word
			}
		}
	}
	return files, nil
}
