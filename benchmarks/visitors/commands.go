// The generator's interface to its caller: a command on each line of the input, and a line of JSON as the answer.

package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"log"
	"os"
)

// A matcher reports whether the current line has this format, and stores the line's values if it does.
type matcher func(format string, values ...any) bool

// serveCommands returns when the input closes. `answer` returns nil if the line is not one of its commands.
func serveCommands(answer func(matches matcher) any) {
	output := json.NewEncoder(os.Stdout)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		result := answer(func(format string, values ...any) bool {
			_, err := fmt.Sscanf(input.Text(), format, values...)
			return err == nil
		})
		if result == nil {
			log.Fatalf("a line must be a command of this mode with its arguments, got %q", input.Text())
		}
		output.Encode(result)
	}
}

// snapshot encodes a list immediately, so that the caller can release the lock that guards the elements.
func snapshot[T any](list []T) json.RawMessage {
	return json.RawMessage(encoded(append([]T{}, list...)))
}
