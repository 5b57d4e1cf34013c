package redis

import (
	"os"
	"strings"

	"github.com/forestall/forestall/drivers/internal/adoption"
)

// operatorBlock ends the redis.conf of an adopted server. It is stored on disk and must not change.
const operatorBlock = "\n# Forestall manages this server. The next two lines block writes after a start outside Forestall.\n" + writeBlock

func hasWriteBlock(path string) bool {
	content, _, _ := adoption.ReadFile(path)
	return strings.Contains(content, writeBlock)
}

func addWriteBlock(path string) error { return replaceWriteBlock(path, operatorBlock) }

func replaceWriteBlock(path, ending string) error {
	return adoption.ReplaceBlock(path, operatorBlock, ending)
}

// linkOrCopy gives a snapshot a second name, or copies it if that is on another file system.
func linkOrCopy(from, to string) error {
	if os.Link(from, to) == nil {
		return nil
	}
	f, info, err := adoption.OpenRegular(from)
	if err != nil {
		return err
	}
	defer f.Close()
	return adoption.CreateLike(info, to, f)
}
