"""Go's formatting and parsing of numbers, durations, quoted strings, JSON and YAML."""
