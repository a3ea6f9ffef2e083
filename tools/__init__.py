"""The programs behind the make targets: installers, generators and test runners."""
