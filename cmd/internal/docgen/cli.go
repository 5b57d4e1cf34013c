package main

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
)

const cliIntro = "# CLI reference\n\n" +
	"The help of [forestall](#forestall), [forestall-server](#forestall-server) and [forestall-agent](#forestall-agent).\n" +
	"The flags of `forestall` itself apply to all of its commands.\n"

var (
	commandList = regexp.MustCompile(`(?m)^\w+ [Cc]ommands:\n((?:  .*\n)+)`)
	boilerplate = regexp.MustCompile(`(?m)^Global Flags:\n(?:  .*\n)+|^  -h, --help\b.*\n|^Use ".*\n`)
)

func cliPage() (string, error) {
	var b strings.Builder
	b.WriteString(generated + cliIntro)
	for _, command := range []string{"forestall", "forestall-server", "forestall-agent", "forestall-agent break-glass"} {
		if err := writeHelp(&b, command); err != nil {
			return "", err
		}
	}
	return b.String(), nil
}

// helpOf returns the output of command --help.
func helpOf(command string) (string, error) {
	words := strings.Fields(command)
	cmd := exec.Command("bin/"+words[0], append(words[1:], "--help")...)
	cmd.Env = []string{} // defaults must not depend on the environment
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s --help: %w: %s", command, err, out)
	}
	return string(out), nil
}

// writeHelp writes the help of a command and all of its visible subcommands.
func writeHelp(b *strings.Builder, command string) error {
	help, err := helpOf(command)
	if err != nil {
		return err
	}
	text := strings.TrimSpace(boilerplate.ReplaceAllString(help, ""))
	text = strings.TrimSuffix(text, "\n\nFlags:")
	fmt.Fprintf(b, "\n#%s %s\n\n```text\n%s\n```\n", strings.Repeat("#", len(strings.Fields(command))), command, text)
	names := subcommands(help)
	if names == nil && command == "forestall" {
		return fmt.Errorf("no command list found in the help of %s", command)
	}
	for _, name := range names {
		if err := writeHelp(b, command+" "+name); err != nil {
			return err
		}
	}
	return nil
}

// subcommands returns the commands that a help text lists under any heading, except help.
func subcommands(help string) (names []string) {
	for _, list := range commandList.FindAllStringSubmatch(help, -1) {
		for line := range strings.Lines(list[1]) {
			if name := strings.Fields(line)[0]; name != "help" {
				names = append(names, name)
			}
		}
	}
	return names
}
