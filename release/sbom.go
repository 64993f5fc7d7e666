package main

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/google/licensecheck"
	"github.com/spdx/tools-golang/json"
	"github.com/spdx/tools-golang/spdx"
	"github.com/spdx/tools-golang/spdx/v2/common"
)

// invalidIDChars matches the characters that are not allowed in an SPDX
// identifier.
var invalidIDChars = regexp.MustCompile(`[^A-Za-z0-9.-]+`)

// writeSBOM writes an SPDX document that lists the modules in the binaries,
// taken from their embedded build information, and the Go version that built
// them.
func (r *releaseBuilder) writeSBOM(ctx context.Context) error {
	modules, err := r.linkedModules()
	if err != nil {
		return err
	}
	filesByModule, err := r.licenseFiles(ctx, modules)
	if err != nil {
		return err
	}
	product := newSPDXPackage("gowaypoint", r.version, "pkg:golang/github.com/gowaypoint/gowaypoint@v"+r.version)
	product.PackageLicenseDeclared = "Apache-2.0"
	product.PackageLicenseConcluded = "Apache-2.0"
	doc := &spdx.Document{
		SPDXVersion:       spdx.Version,
		DataLicense:       spdx.DataLicense,
		SPDXIdentifier:    "DOCUMENT",
		DocumentName:      "gowaypoint-" + r.version,
		DocumentNamespace: "https://github.com/gowaypoint/gowaypoint/releases/v" + r.version + "/sbom",
		CreationInfo: &spdx.CreationInfo{
			Created:  r.date.Format(time.RFC3339),
			Creators: []spdx.Creator{{CreatorType: "Tool", Creator: "gowaypoint-release-" + r.version}},
		},
		Packages:      []*spdx.Package{product},
		Relationships: []*spdx.Relationship{newRelationship("DOCUMENT", "DESCRIBES", product)},
	}
	deps := []*spdx.Package{stdlibPackage()}
	for _, m := range modules {
		p := newSPDXPackage(m.Path, m.Version, "pkg:golang/"+m.Path+"@"+m.Version)
		p.PackageLicenseDeclared = detectLicense(filesByModule[m.Path])
		if p.PackageLicenseDeclared == "" {
			return fmt.Errorf("SBOM: cannot identify the license of %s", m.Path)
		}
		deps = append(deps, p)
	}
	for _, p := range deps {
		doc.Packages = append(doc.Packages, p)
		doc.Relationships = append(doc.Relationships, newRelationship(product.PackageSPDXIdentifier, "DEPENDS_ON", p))
	}
	var out bytes.Buffer
	if err := json.Write(doc, &out, json.Indent(" ")); err != nil {
		return fmt.Errorf("SBOM: %w", err)
	}
	return writeArtifact(filepath.Join(r.outDir, "gowaypoint_"+r.version+".spdx.json"), out.Bytes())
}

// stdlibPackage returns the SPDX package for Go's standard library, with the
// name and identifiers that vulnerability scanners search for.
func stdlibPackage() *spdx.Package {
	version := strings.TrimPrefix(runtime.Version(), "go")
	p := newSPDXPackage("stdlib", version, "pkg:golang/stdlib@"+version)
	p.PackageLicenseDeclared = "BSD-3-Clause"
	p.PackageExternalReferences = append(p.PackageExternalReferences, &spdx.PackageExternalReference{
		Category: common.CategorySecurity,
		RefType:  common.TypeSecurityCPE23Type,
		Locator:  "cpe:2.3:a:golang:go:" + version + ":*:*:*:*:*:*:*",
	})
	return p
}

// minLicenseCoverage is the percentage of a file that must match known license
// text for the file to count as a license. The remainder allows for names and
// years.
const minLicenseCoverage = 60

// detectLicense returns the licenses that a module's files declare, as an SPDX
// expression. It returns "" if it recognizes none.
func detectLicense(files []bundledFile) string {
	var all []string
	for _, f := range files {
		found := licensecheck.Scan(f.data)
		if found.Percent < minLicenseCoverage {
			continue // a notice or a list of patents
		}
		for _, m := range found.Match {
			if !m.IsURL && !slices.Contains(all, m.ID) {
				all = append(all, m.ID)
			}
		}
	}
	slices.Sort(all)
	return strings.Join(all, " AND ")
}

func newSPDXPackage(name, version, purl string) *spdx.Package {
	return &spdx.Package{
		PackageName: name,
		PackageSPDXIdentifier: spdx.ElementID("Package-" +
			invalidIDChars.ReplaceAllString(name, "-")),
		PackageVersion:          version,
		PackageDownloadLocation: "NOASSERTION",
		PackageLicenseConcluded: "NOASSERTION",
		PackageLicenseDeclared:  "NOASSERTION",
		PackageCopyrightText:    "NOASSERTION",
		PackageExternalReferences: []*spdx.PackageExternalReference{
			{Category: common.CategoryPackageManager, RefType: common.TypePackageManagerPURL, Locator: purl},
		},
	}
}

func newRelationship(from spdx.ElementID, kind string, to *spdx.Package) *spdx.Relationship {
	return &spdx.Relationship{
		RefA:         common.MakeDocElementID("", string(from)),
		Relationship: kind,
		RefB:         common.MakeDocElementID("", string(to.PackageSPDXIdentifier)),
	}
}
