"""The backup service: scheduled full backups, and every revision in between."""
